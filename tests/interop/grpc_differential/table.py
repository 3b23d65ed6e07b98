"""What the clients saw on both sides, the verdicts, and their table."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from .sides import DIRECT, MESH

SAME, BETTER, WORSE, UNPROVEN = "same", "better", "WORSE", "UNPROVEN"
KNOWN = "worse, known"

KNOWN_LIMITS = {
    ("wait_for_ready", "outage"): "the flag is not on the wire, so the sidecar waits only as for any call",
}
"""By feature and scene, why the mesh is worse. These cells do not fail the run."""


class Cell(NamedTuple):
    server: str
    client: str
    feature: str
    scene: str


@dataclass
class Tally:
    """The calls of one cell on one side."""

    calls: int = 0
    failures: Counter[str] = field(default_factory=Counter)

    def count(self, is_right: bool, failure: str) -> None:
        self.calls += 1
        if not is_right:
            self.failures[failure] += 1

    def __str__(self) -> str:
        reasons = f" ({_listed(self.failures)})" if self.failures else ""
        return f"{self.failures.total()} of {self.calls} failed{reasons}"


def verdict(direct: Tally, mesh: Tally) -> str:
    """Compares the shares of failed calls. A feature that never worked directly proves nothing."""
    if not mesh.calls or direct.failures.total() == direct.calls:
        return UNPROVEN
    excess = mesh.failures.total() * direct.calls - direct.failures.total() * mesh.calls
    if excess == 0:
        return SAME
    return WORSE if excess > 0 else BETTER


class Table:
    def __init__(self) -> None:
        self.cells: dict[Cell, dict[str, Tally] | None] = {}
        """The tallies by side; None where the client lacks the feature."""
        self.neighbour_saw: dict[str, Counter[str]] = defaultdict(Counter)
        self.broken_scenes: list[str] = []

    def tally(self, cell: Cell, side: str) -> Tally:
        return self.cells.setdefault(cell, {DIRECT: Tally(), MESH: Tally()})[side]

    def problems(self) -> list[str]:
        bad = [it for it in self.cells if self._verdict(it) in (WORSE, UNPROVEN)]
        return [*map(self._explain, sorted(bad)), *self.broken_scenes]

    def __str__(self) -> str:
        neighbour = [f"{where}: {_listed(it)}" for where, it in sorted(self.neighbour_saw.items()) if it]
        harmless = [
            self._explain(cell)
            for cell in sorted(self.cells)
            if self._verdict(cell) in (SAME, BETTER) and self.cells[cell][DIRECT].failures
        ]
        known = {(it.feature, it.scene) for it in self.cells if self._verdict(it) == KNOWN}
        sections = {
            "The mesh, compared with a direct connection": list(self._grid()),
            "What the second caller saw": neighbour,
            "Cells with direct failures": harmless,
            "Known limits": [f"{', '.join(it)}: {KNOWN_LIMITS[it]}" for it in sorted(known)],
            "Problems": self.problems(),
            "Totals": self._totals(),
        }
        return "\n\n".join("\n".join([f"{title}:", *lines]) for title, lines in sections.items() if lines)

    def _verdict(self, cell: Cell) -> str:
        if cell not in self.cells:
            return "-"
        if not (sides := self.cells[cell]):
            return "n/a"
        found = verdict(sides[DIRECT], sides[MESH])
        return KNOWN if found == WORSE and (cell.feature, cell.scene) in KNOWN_LIMITS else found

    def _explain(self, cell: Cell) -> str:
        where = f"{cell.client} -> {cell.server}, {cell.feature}, {cell.scene}"
        sides = "; ".join(f"{side} {tally}" for side, tally in self.cells[cell].items())
        return f"{self._verdict(cell)}: {where}: {sides}"

    def _grid(self) -> Iterator[str]:
        scenes = list(dict.fromkeys(it.scene for it in self.cells))
        features = dict.fromkeys(it.feature for it in self.cells)
        for server, client in sorted({(it.server, it.client) for it in self.cells}):
            yield _row(f"{client} -> {server}", scenes)
            for feature in features:
                yield _row(
                    f"  {feature}", [self._verdict(Cell(server, client, feature, it)) for it in scenes]
                )

    def _totals(self) -> list[str]:
        lines = [f"cells: {_listed(Counter(map(self._verdict, self.cells)))}"]
        for side in DIRECT, MESH:
            tallies = [it[side] for it in self.cells.values() if it]
            failed, calls = sum(it.failures.total() for it in tallies), sum(it.calls for it in tallies)
            lines.append(f"{side}: {failed} of {calls} calls failed")
        return lines


def _row(title: str, columns: list[str]) -> str:
    return (title.ljust(26) + "".join(it.ljust(len(KNOWN) + 1) for it in columns)).rstrip()


def _listed(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {what}" for what, count in counts.most_common(5))
