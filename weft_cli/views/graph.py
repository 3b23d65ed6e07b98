"""Draws the service graph for a terminal or for Graphviz."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from rich.text import Text

from weft.kernel.escape import printable
from weft.kernel.peers import qualified, split_qualified

from .figures import (
    STATE_COLOURS,
    Figures,
    Graph,
    activity,
    bad_rate,
    cells,
    is_sick,
    ms,
    origins,
    rank,
    rate,
    refused_hosts,
    share,
    window,
)
from .figures_table import Page, Row, joined, table

BAR_CELLS = 8
WARN, BAD = 0.01, 0.05  # the failure rates at which a figure turns yellow and red
_BAR = ""  # the bar's column has an empty heading
_COLUMNS = ("requests", "errors", "given up", "p50", "p99", _BAR)
Edge = dict[str, Any]


@dataclass(slots=True)
class Line:
    """One line of the call tree: a service, an edge, or one target of an edge."""

    text: str
    rates: dict[str, Any] | None = None
    share: float = 0.0  # the request rate relative to the busiest edge, 0 to 1
    style: str = ""
    indent: str = ""  # the prefix with the tree's vertical bars, for remarks below this line


@dataclass(slots=True)
class _Walk:
    """Walks the call graph depth first, from services without callers. It expands each service once."""

    services: dict[str, dict[str, Any]]
    outgoing: dict[str, list[Edge]]
    busiest: float
    seen: set[str] = field(default_factory=set)

    def service(self, name: str) -> Iterator[Line]:
        yield Line(f"{name}{_up(self.services.get(name))}", style="bold")
        yield from self.below(name, "")

    def below(self, name: str, prefix: str) -> Iterator[Line]:
        if name in self.seen:
            return
        self.seen.add(name)
        edges = self.outgoing.get(name, [])
        for at, edge in enumerate(edges, 1):
            last = at == len(edges)
            yield from self._edge(
                edge, prefix + ("└─▶ " if last else "├─▶ "), prefix + ("    " if last else "│   ")
            )

    def _edge(self, edge: Edge, prefix: str, inner: str) -> Iterator[Line]:
        name = edge["Destination"]
        again = "  ↑" if name in self.seen and self.outgoing.get(name) else ""
        up = _up(self.services.get(name))
        load = edge["RequestsPerSecond"] / self.busiest
        yield Line(f"{prefix}{name}{up}{again}", edge, load, indent=inner)
        yield from self._parts(edge, inner)
        yield from self.below(name, inner)

    def _parts(self, edge: Edge, prefix: str) -> Iterator[Line]:
        """Yields a line for each target, if the edge has several targets, a subset or a failover."""
        targets = edge["Targets"]
        if len(targets) < 2 and not any(it["Subset"] or _failed_over(edge, it) for it in targets):
            return
        for target in targets:
            part = f"  {target['Requests'] / edge['Requests']:.0%}" if edge["Requests"] else ""
            name = target["Subset"] or target.get("Service") or target["Target"].rsplit(".", 3)[0]
            name = qualified(name, target.get("Peer", "")) or "(no target)"
            yield Line(f"{prefix}∙ {name}{part}", target, style="dim", indent=f"{prefix}  ")


def _failed_over(edge: Edge, target: dict[str, Any]) -> bool:
    """Whether the calls went to a peer that their caller did not name."""
    return target.get("Peer", "") not in ("", split_qualified(edge["Destination"])[1])


def _up(service: dict[str, Any] | None) -> str:
    if not service or not service["Instances"]:
        return ""
    up, of = service["Passing"], service["Instances"]
    return f"  {up}/{of} up" if up < of else f"  ×{of}"


def lines(graph: Graph) -> list[Line]:
    outgoing: dict[str, list[Edge]] = {}
    for edge in graph["Edges"]:
        outgoing.setdefault(edge["Source"], []).append(edge)
    for edges in outgoing.values():
        edges.sort(key=lambda edge: -edge["RequestsPerSecond"])
    services = {service["Name"]: service for service in graph["Services"]}
    busiest = max((edge["RequestsPerSecond"] for edge in graph["Edges"]), default=0.0) or 1.0
    walk = _Walk(services, outgoing, busiest)
    called = {edge["Destination"] for edge in graph["Edges"]}
    callers = [name for name in services if name in outgoing and name not in called]
    tree = [line for name in callers for line in walk.service(name)]
    circular = [name for name in outgoing if name not in walk.seen]
    for name in circular:  # services in a call cycle have no root above them, so start at any of them
        if name not in walk.seen:
            tree += walk.service(name)
    idle = [name for name in services if name not in outgoing and name not in called]
    if idle:
        tree.append(Line(f"no calls: {', '.join(idle)}", style="dim"))
    return tree


def picture(graph: Graph, page: Page) -> Text:
    """Renders the call tree, the reasons for unhealthy edges, and the server's notes."""
    title = f"{window(graph)} at {graph['At']}" if "At" in graph else f"calls of the last {window(graph)}"
    tree = table(page, [title], _COLUMNS, [_row(it) for it in lines(graph)], spare=_BAR)
    sick = sorted(filter(is_sick, graph["Edges"]), key=rank)
    notes = [(it, "bold red") for it in origins(graph)]
    notes += [
        (
            f"{it['State']}: {it['Source']} ▶ {it['Destination']}: {it['Why']}",
            STATE_COLOURS.get(it["State"], ""),
        )
        for it in sick
    ]
    notes += [(it, STATE_COLOURS["denied"]) for it in refused_hosts(graph)]
    notes += [(it, "dim") for it in graph.get("Notes", ())]
    return joined([line for block in (*tree, *(page.prose(*it) for it in notes)) for line in block])


def _row(line: Line) -> Row:
    figures = line.rates
    if figures is None:
        return Row([line.text], {}, line.style)
    refusal, texts = _refusal(figures), cells(figures)
    styles = {"errors": severity(figures["ErrorRate"]), "given up": severity(figures.get("GivenUpRate", 0.0))}
    styles[_BAR] = STATE_COLOURS[refusal] if refusal else _colour(figures)
    bar = {_BAR: refusal or "▇" * round(line.share * BAR_CELLS)} if texts else {}
    return Row([line.text], texts | bar, line.style, [activity(figures)], line.indent, styles)


def _refusal(figures: Figures) -> str:
    state: str = figures.get("State", "")
    return state if state in ("denied", "refused") else ""


def severity(part: float) -> str:
    return "red" if part >= BAD else "yellow" if part >= WARN else "green"


def _colour(figures: Figures) -> str:
    """Picks a colour from an unhealthy state, or else from the failure rate, which misses hanging calls."""
    return STATE_COLOURS.get(figures["State"], "red") if is_sick(figures) else severity(bad_rate(figures))


def dot(graph: Graph) -> str:
    """A digraph for Graphviz: `weft graph --format dot | dot -Tsvg`."""
    parts = ["digraph mesh {", "  rankdir=LR;", '  node [shape=box, style=rounded, fontname="sans-serif"];']
    for service in graph["Services"]:
        parts.append(f"  {_quoted(service['Name'])} [label={_quoted(service['Name'] + _up(service))}];")
    busiest = max((edge["RequestsPerSecond"] for edge in graph["Edges"]), default=0.0) or 1.0
    for edge in graph["Edges"]:
        label = (
            f"{rate(edge['RequestsPerSecond'])}\\n{share(edge['ErrorRate'])} errors\\np99 {ms(edge['P99Ms'])}"
        )
        label += f"\\n{share(edge['GivenUpRate'])} given up" if edge.get("GivenUp") else ""
        label += f"\\n{edge['Open']} open" if edge.get("Open") else ""
        width = 1 + 4 * edge["RequestsPerSecond"] / busiest
        colour = {"green": "black", "yellow": "orange"}.get(_colour(edge), "red")
        if refusal := _refusal(edge):
            label, colour = f"{rate(edge['RequestsPerSecond'])}\\n{refusal}", "purple, style=dotted"
        ends = f"{_quoted(edge['Source'])} -> {_quoted(edge['Destination'])}"
        parts.append(f'  {ends} [label="{label}", penwidth={width:.1f}, color={colour}];')
    return "\n".join((*parts, "}"))


def _quoted(text: str) -> str:
    return '"' + printable(text).replace("\\", "\\\\").replace('"', '\\"') + '"'
