"""Compares the service graph with the clients' own logs, edge by edge, over the steps that are `compared`.

A log gives a range only where Weft cannot know a call or its failure. `Unknown` lists why.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import pairwise

from tests.proving.record import Edge, Event, Record, Taken
from tests.proving.scene import CALLER, EVERY_SCENE, Client

SHARE_MAX = 0.01  # of an edge's calls; the differences of all steps add up, so none makes up for another
NEW_LEADER = "The metrics begin at"
_ROUNDING_S = 1.0  # the graph gives its beginning in whole seconds
_REPORT_S = 2.0  # a new leader's first report may have calls that are so old


class Unknown(StrEnum):
    BEFORE_THE_LEADER = "a new leader lacks earlier calls"
    NO_SIDECAR = "the caller's sidecar was down"
    OPAQUE = "an application's close looks like any end"
    PAUSED = "a paused reader learns late of a cut"


@dataclass
class Figure:
    """What Weft counts, and the least and the most that the logs allow."""

    weft: int = 0
    least: int = 0
    most: int = 0
    off: int = 0
    unknown: frozenset[Unknown] = frozenset()

    def expect(self, unless: Unknown | None = None) -> None:
        self.least += unless is None
        self.most += 1
        self.unknown |= {unless} if unless else set()

    def settle(self, counted: int) -> None:
        self.weft, self.off = counted, max(0, self.least - counted, counted - self.most)

    def __add__(self, other: "Figure") -> "Figure":
        return Figure(self.weft + other.weft, self.least + other.least, self.most + other.most)

    @property
    def logged(self) -> str:
        return f"{self.least}" if self.least == self.most else f"{self.least} to {self.most}"


@dataclass
class Row:
    """One edge in one step."""

    step: str
    calls: Figure = field(default_factory=Figure)
    failures: Figure = field(default_factory=Figure)
    open: Figure = field(default_factory=Figure)  # at the step's end


def differences(record: Record) -> Iterator[str]:
    """Only at the end of the run, when the number of calls is known."""
    if not record.is_over:
        return
    for step in record.steps:
        if _has_new_leader(step) and NEW_LEADER not in step.graphs[1].notes:
            yield f"in {step.name} the graph lost its figures, and does not say so"
    for edge, rows in _rows(record).items():
        calls = sum(it.calls.least for it in rows)
        for row in rows:
            if row.calls.least and not row.calls.weft:
                yield f"{edge} is missing in {row.step}; its clients made {row.calls.logged} calls"
            if row.open.off:
                yield f"{edge} has {row.open.weft} open after {row.step}; its clients have {row.open.logged}"
        for name in ("calls", "failures"):
            figures = [(it.step, getattr(it, name)) for it in rows]
            if (off := sum(it.off for _, it in figures)) > SHARE_MAX * calls:
                where = ", ".join(f"{it.weft} for {it.logged} in {step}" for step, it in figures if it.off)
                yield f"{edge}: the {name} are off by {off} of {calls} calls; Weft counts {where}"


def table(record: Record) -> Iterator[str]:
    """Both sides' figures of each edge: the steps with failures, differences or ranges, and the sum."""
    for edge, rows in _rows(record).items():
        yield f"\n{edge:28}" + "".join(f"{it:>14}{'Weft':>6}" for it in ("calls", "failures", "open"))
        total = Row("all steps", open=rows[-1].open)
        for row in rows:
            total.calls += row.calls
            total.failures += row.failures
        notable = [
            it for it in rows if it.failures.most or it.failures.off or it.calls.off or it.calls.unknown
        ]
        for row in (*notable, total):
            cells = "".join(f"{it.logged:>14}{it.weft:6}" for it in (row.calls, row.failures, row.open))
            why = "; ".join(sorted(row.calls.unknown | row.failures.unknown))
            yield f"  {row.step:26}{cells}  {why}".rstrip()


def _rows(record: Record) -> dict[str, list[Row]]:
    clients = defaultdict(list)
    for client, log in record.logs.items():
        if pair := record.edge_of(client):
            clients[pair].append((client, log))
    steps = [it for it in record.steps if it.graphs]
    return {
        " => ".join(pair): [_row(it, pair, logs) for it in steps] for pair, logs in clients.items() if steps
    }


def _row(step: Taken, pair: tuple[str, str], logs: list[tuple[Client, list[Event]]]) -> Row:
    (before, after), row = step.graphs, Row(step.name)
    begin = sure_from = before.at
    had, has = before.edges.get(pair, Edge()), after.edges.get(pair, Edge())
    if _has_new_leader(step):
        had, begin, sure_from = Edge(), max(begin, after.since - _REPORT_S), after.since + _ROUNDING_S
    for client, log in logs:
        for call in _calls(client, [it for it in log if it.at <= after.at]):
            if call.ended is None:
                row.open.expect()
            elif call.ended > begin:
                unless = Unknown.BEFORE_THE_LEADER if call.ended <= sure_from else _unseen(step, client, call)
                row.calls.expect(unless)
                if call.has_failed:
                    looks_usual = client.opaque and call.was_open and not step.allowance.no_sidecar
                    row.failures.expect(unless or (Unknown.OPAQUE if looks_usual else None))
        if client.pauses:
            row.open.expect(Unknown.PAUSED)
            if step.allowance.kept and {client.scene, EVERY_SCENE} & {*step.allowance.scenes}:
                row.calls.expect(Unknown.PAUSED)
                row.failures.expect(Unknown.PAUSED)
    row.calls.settle(has.calls - had.calls)
    row.failures.settle(has.failures - had.failures)
    row.open.settle(has.open)
    return row


def _unseen(step: Taken, client: Client, call: "_Call") -> Unknown | None:
    """A sidecar that stops must still report the connections that it cuts."""
    if not call.has_failed:
        return None
    if step.allowance.no_sidecar and client.source == CALLER and not call.was_open:
        return Unknown.NO_SIDECAR
    return Unknown.PAUSED if call.was_paused else None


def _has_new_leader(step: Taken) -> bool:
    return step.graphs is not None and step.graphs[1].since + _ROUNDING_S > step.graphs[0].at


@dataclass(frozen=True)
class _Call:
    """A request, a stream or a TCP connection."""

    ended: float | None
    has_failed: bool = False
    was_open: bool = False
    was_paused: bool = False


def _calls(client: Client, log: list[Event]) -> Iterator[_Call]:
    """A client logs a kept connection when it begins, and every other call when it ends."""
    is_open = False
    for before, event in pairwise(log):
        if event.kind in ("failure", "refusal", "miss"):
            yield _Call(event.at, True, is_open, before.kind == "pause")
            is_open = False
        elif event.kind == client.counted == "connection" and client.keeps:
            if is_open:  # a pool has replaced it
                yield _Call(event.at)
            is_open = True
        elif event.kind == client.counted:
            yield _Call(event.at)
    if is_open:
        yield _Call(None)
