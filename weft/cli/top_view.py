"""Draws the table of `weft top`."""

import sys
from collections import Counter
from collections.abc import Callable
from typing import Any

from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from ..kernel.escape import printable
from .graph_view import STATE_COLOURS, Graph, is_sick, latencies, rate, share

Row = dict[str, Any]  # an edge or a service

_STATES = {state: rank for rank, state in enumerate(STATE_COLOURS)}
_ORDERS: dict[str, Callable[[Row], Any]] = {
    "state": lambda row: (_STATES.get(row["State"], 0), -row["Requests"]),
    "requests": lambda row: -row["Requests"],
    "errors": lambda row: -row["ErrorRate"],
    "refused": lambda row: -row["RefusedRate"],
    "p99": lambda row: -row["P99Ms"],
    "name": lambda _: 0,  # as the server sends them
}
_FIGURES = ("requests", "errors", "refused", "p50", "p99")


def print_once(graph: Graph, sort: str, by_service: bool) -> None:
    Console().print(screen(graph, sort, by_service, sys.maxsize), soft_wrap=True)


def screen(graph: Graph, sort: str, by_service: bool, height: int, trouble: str = "") -> Text:
    """As many rows as fit into `height` lines."""
    rows = sorted(graph["Services" if by_service else "Edges"], key=_ORDERS[sort])
    states = Counter(sorted((row["State"] for row in rows), key=lambda it: _STATES.get(it, 0)))
    counts = ", ".join(f"{count} {state}" for state, count in states.items()) or "no calls"
    when = f"at {graph['At']}" if "At" in graph else f"until {graph['Until']}"
    lines = [(f"{graph['Window']} {when}: {counts}", "bold")]
    lines += [(note, "yellow") for note in (trouble, *graph["Notes"]) if note]
    if rows:
        lines += _table(rows, ("Name",) if by_service else ("Source", "Destination"), height - len(lines))
    return Text("\n", no_wrap=True, overflow="ellipsis").join(
        Text(printable(it), style) for it, style in lines
    )


def _table(rows: list[Row], names: tuple[str, ...], height: int) -> list[tuple[str, str]]:
    """Lines with their styles."""
    header = [*map(str.lower, names), "state", *_FIGURES]
    cells = [_cells(row, names) for row in rows[: max(1, height)]]
    widths = [max(map(cell_len, column)) for column in zip(header, *cells, strict=True)]
    lines = [(_aligned(header, widths), "dim")]
    for number, (row, texts) in enumerate(zip(rows, cells, strict=False)):
        colour = STATE_COLOURS.get(row["State"], "") if is_sick(row) else ""
        more = [(_aligned(texts, widths), colour), *([(f"  {row['Why']}", "dim")] if is_sick(row) else [])]
        if len(lines) + len(more) >= height:
            return [*lines, (f"{len(rows) - number} more; --once prints all", "dim")]
        lines += more
    return lines


def _cells(row: Row, names: tuple[str, ...]) -> list[str]:
    figures = rate(row["RequestsPerSecond"]), share(row["ErrorRate"]), share(row["RefusedRate"])
    return [*(printable(row[it]) for it in names), row["State"], *figures, *latencies(row)]


def _aligned(texts: list[str], widths: list[int]) -> str:
    """Names to the left, figures to the right."""
    names = len(texts) - len(_FIGURES)
    return "  ".join(
        text + " " * (width - cell_len(text)) if at < names else text.rjust(width)
        for at, (text, width) in enumerate(zip(texts, widths, strict=True))
    )
