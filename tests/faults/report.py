"""The text of a cell, and the table of all cells."""

from collections.abc import Mapping, Sequence

from tests.faults.promises import Cell, Measure, excuse, misses

COLUMNS = ("met", "calls", "writes", "reads", "deny", "checks", "doctor", "elections", "healed")
LEGEND = """\
met: calls or packets of the process that met the fault. calls: failed/sent, until all was well again.
writes, reads: the longest pause, in seconds. deny: from the first attempt to the last proxy.
doctor: names the machine and the cause; "locally" if only on that machine.
healed: seconds after the fault ended. *: an exception. !: a miss."""


def verdict(cell: Cell, measures: Sequence[Measure]) -> str:
    if misses(cell, measures):
        return "FAILED"
    return "ok" if all(it.is_kept for it in measures if it.name == "met") else "not used"


def describe(cell: Cell, measures: Sequence[Measure]) -> str:
    lines = [f"{cell}: {verdict(cell, measures)}"]
    for column in dict.fromkeys(map(_column, measures)):
        shown = (
            f"{it.name.removeprefix(column)} {it.value}{_mark(cell, it)}" for it in _of(column, measures)
        )
        lines.append(f"  {column:9}{','.join(shown)}")
    lines += [f"  {_mark(cell, it) or '-'} {it.name}: {it.detail}" for it in measures if it.detail]
    reasons = dict.fromkeys(excuse(cell, it) for it in measures if not it.is_kept)
    return "\n".join([*lines, *(f"  * exception: {it}" for it in reasons if it)])


def table(results: Mapping[Cell, Sequence[Measure]]) -> str:
    rows = [("cell", *COLUMNS, "verdict")]
    for cell, measures in results.items():
        summaries = (_summary(cell, _of(it, measures)) for it in COLUMNS)
        rows.append((str(cell), *summaries, verdict(cell, measures)))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        [*("  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows), "", LEGEND]
    )


def _column(measure: Measure) -> str:
    return measure.name.split()[0]


def _of(column: str, measures: Sequence[Measure]) -> list[Measure]:
    return [it for it in measures if _column(it) == column]


def _mark(cell: Cell, measure: Measure) -> str:
    return "" if measure.is_kept else "*" if excuse(cell, measure) else "!"


def _summary(cell: Cell, measures: Sequence[Measure]) -> str:
    """The sum of calls, or else the worst value that no exception covers."""
    if not measures:
        return "-"
    mark = min(filter(None, (_mark(cell, it) for it in measures)), default="")  # "!" sorts before "*"
    if _column(measures[0]) == "calls":
        failed, sent = zip(*(map(int, it.value.split("/")) for it in measures), strict=True)
        return f"{sum(failed)}/{sum(sent)}{mark}"
    values = [it.value for it in measures if _mark(cell, it) != "*"] or [measures[0].value]
    return max(values, key=lambda it: (len(it), it)) + mark
