"""Draws the tables of `weft top`."""

import sys
from collections import Counter
from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from rich.console import Console
from rich.text import Text

from weft.answers.traffic import (
    Graph,
    GraphEdge,
    GraphService,
    InstanceTraffic,
    MethodTraffic,
    RouteTraffic,
)

from .figures import (
    STATE_COLOURS,
    Judged,
    ShownGraph,
    failure_origins,
    failure_rate,
    format_activity,
    format_failing_since,
    format_window,
    is_unhealthy,
    refused_hosts,
    sick_without_calls,
    state_rank,
    table_cells,
    unusual_waits,
)
from .figures_table import Page, Row, join_lines, render_table

Block = list[Text]  # lines that stay together
_ORDERS: dict[str, Callable[[Judged], Any]] = {
    "requests": lambda row: -row["Requests"],
    "errors": lambda row: -row["ErrorRate"],
    "given-up": lambda row: -row["GivenUpRate"],
    "refused": lambda row: -row["RefusedRate"],
    "p99": lambda row: -row["P99Ms"],
}
_FIGURES = ("requests", "errors", "given up", "refused", "p50", "p99")


def _worst_first(sick: Container[object], row: Judged) -> tuple[float, ...]:
    """Unusual waits come first within a state. They come before all states if they, or the calls to their
    caller, are not ok, because the other rows may be only their consequences. `sick` has service names."""
    waits = unusual_waits(row)
    is_suspect = waits > 0 and (is_unhealthy(row) or row.get("Source") in sick)
    return not is_suspect, state_rank(row), -failure_rate(row) * is_unhealthy(row), -waits, -row["Requests"]


class _Kind[Entry: Judged](NamedTuple):
    headings: tuple[str, ...]
    names: Callable[[Entry], tuple[str, ...]]


def _subset(route: RouteTraffic) -> str:
    """Shortens the route's target, [subset.]service.namespace.partition.datacenter, to [subset.]service."""
    return route["Target"].rsplit(".", 3)[0]


_EDGES = _Kind[GraphEdge](("source", "destination"), lambda edge: (edge["Source"], edge["Destination"]))
_SERVICES = _Kind[GraphService](("name",), lambda service: (service["Name"],))
_INSTANCES = _Kind[InstanceTraffic](("instance", "node"), lambda row: (row["ID"], row["Node"]))
_ROUTES = _Kind[RouteTraffic](
    ("route",), lambda route: (f"{route['Source']}: {route['Route'] or '-'} ▶ {_subset(route) or '-'}",)
)
_METHODS = _Kind[MethodTraffic](("method",), lambda method: (method["Method"],))


class _Section(NamedTuple):
    header: Block
    blocks: list[Block]
    total: int  # includes the rows that were not rendered

    def lines(self, height: int) -> Block:
        lines = list(self.header)
        for at, block in enumerate(self.blocks):
            is_last = at == self.total - 1
            if at and len(lines) + len(block) + (not is_last) > height:
                return [*lines, Text(f"{self.total - at} more; --once prints all", "dim")]
            lines += block
        return lines


def print_once(graph: ShownGraph, sort: str, by_service: bool) -> None:
    console = Console()
    page = Page.from_console(console)
    console.print(render_screen(graph, sort, by_service, sys.maxsize, page), soft_wrap=True)


def render_screen(
    graph: ShownGraph, sort: str, by_service: bool, height: int, page: Page, trouble: str = ""
) -> Text:
    """Renders as many rows as fit `height`."""
    rows: Sequence[Judged] = graph["Services"] if by_service else graph["Edges"]
    service = graph.get("Service")
    states = Counter(row["State"] for row in sorted(rows, key=state_rank))
    counts = ", ".join(f"{count} {state}" for state, count in states.items()) or "no calls"
    when = f"at {graph['At']}" if "At" in graph else f"until {graph['Until']}"
    lines = page.wrap_text(f"{format_window(graph)} {when}: {counts}", "bold")
    for note in filter(
        None, dict.fromkeys((trouble, *graph["Notes"], *(service["Notes"] if service else ())))
    ):
        lines += page.wrap_text(note, "yellow")
    sections = [_text_section(page, [*failure_origins(graph), *sick_without_calls(graph)], "bold red")]
    sick = {row["Name"] for row in graph["Services"] if row["FailingSince"]}
    orders = _ORDERS | {"state": partial(_worst_first, sick)}

    def add_table[Entry: Judged](kind: _Kind[Entry], entries: Sequence[Entry]) -> None:
        if entries:
            order = kind.names if sort == "name" else orders[sort]
            sections.append(_table(page, kind, sorted(entries, key=order), graph, height))

    if by_service:
        add_table(_SERVICES, graph["Services"])
    else:
        add_table(_EDGES, graph["Edges"])
    if service:
        add_table(_INSTANCES, service["Instances"])
        add_table(_ROUTES, service["Routes"])
        add_table(_METHODS, service["Methods"])
    sections.append(_text_section(page, refused_hosts(graph), STATE_COLOURS["denied"]))
    return join_lines(
        [*lines, *_fit_sections([section for section in sections if section.total], height - len(lines))]
    )


def _fit_sections(sections: Sequence[_Section], height: int) -> Iterator[Text]:
    """Divides the height equally among the sections. Longer sections get the unused lines."""
    height -= len(sections) - 1  # a blank line separates two sections
    drawn = {}
    by_length = sorted(range(len(sections)), key=lambda index: sum(map(len, sections[index].blocks)))
    for done, at in enumerate(by_length):
        drawn[at] = sections[at].lines(height // (len(sections) - done))
        height -= len(drawn[at])
    for at in sorted(drawn):
        yield from [Text(), *drawn[at]] if at else drawn[at]


def _text_section(page: Page, texts: Sequence[str], style: str) -> _Section:
    return _Section([], [page.wrap_text(text, style) for text in texts], len(texts))


def _table[Entry: Judged](
    page: Page, kind: _Kind[Entry], entries: Sequence[Entry], graph: Graph, height: int
) -> _Section:
    has_refusals = any(entry["Refused"] for entry in entries)
    columns = [figure for figure in _FIGURES if has_refusals or figure != "refused"]
    rows = [_row(kind, entry, graph) for entry in entries[: max(2, height)]]
    header, *blocks = render_table(page, (*kind.headings, "state"), columns, rows, spare="p50")
    return _Section(header, blocks, len(entries))


def _row[Entry: Judged](kind: _Kind[Entry], figures: Entry, graph: Graph) -> Row:
    facts = []
    if began := format_failing_since(figures, graph):
        facts.append(f"failing {began}")
    if is_unhealthy(figures) and (why := figures.get("Why")):
        facts.append(str(why))
    if figures.get("Status") == "":
        facts.append("no longer registered")
    style = STATE_COLOURS.get(figures["State"], "") if is_unhealthy(figures) else ""
    names = (*kind.names(figures), figures["State"])
    return Row(names, table_cells(figures), style, ("; ".join(facts), format_activity(figures)))
