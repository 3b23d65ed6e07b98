"""Draws the service graph for a terminal or for Graphviz."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from rich.text import Text

from weft.answers.traffic import EdgeTarget, Figures, Graph, GraphEdge, GraphService
from weft.kernel.escape import printable
from weft.protocol.peers import qualified, split_qualified
from weft.protocol.placeholder_names import HIDDEN_CALLERS

from .figures import (
    STATE_COLOURS,
    ShownGraph,
    failure_origins,
    failure_rate,
    format_activity,
    format_ms,
    format_percent,
    format_rate,
    format_waits,
    format_window,
    is_unhealthy,
    refused_hosts,
    sick_without_calls,
    state_rank,
    table_cells,
)
from .figures_table import Page, Row, join_lines, render_table

BAR_CELLS = 8
WARN = 0.01  # the failure rate at which a figure turns yellow
BAD = 0.05  # the one at which it turns red
_BAR = ""  # the bar's column has an empty heading
_COLUMNS = ("requests", "errors", "given up", "p50", "p99", _BAR)


@dataclass(slots=True)
class Line:
    """One line of the call tree: a service, an edge, or one target of an edge."""

    text: str
    rates: Figures | None = None
    share: float = 0.0  # the request rate relative to the busiest edge, 0 to 1
    style: str = ""
    indent: str = ""  # the prefix with the tree's vertical bars, for remarks below this line


@dataclass(slots=True)
class _Walk:
    """Walks the call graph depth first, from services without callers. It expands each service once."""

    services: dict[str, GraphService]
    outgoing: dict[str, list[GraphEdge]]
    busiest: float
    seen: set[str] = field(default_factory=set)

    def root_lines(self, name: str) -> Iterator[Line]:
        yield Line(f"{name}{_format_instance_count(self.services.get(name))}", style="bold")
        yield from self.child_lines(name, "")

    def child_lines(self, name: str, prefix: str) -> Iterator[Line]:
        if name in self.seen:
            return
        self.seen.add(name)
        edges = self.outgoing.get(name, [])
        for at, edge in enumerate(edges, 1):
            last = at == len(edges)
            yield from self._edge_lines(
                edge, prefix + ("└─▶ " if last else "├─▶ "), prefix + ("    " if last else "│   ")
            )

    def _edge_lines(self, edge: GraphEdge, prefix: str, inner: str) -> Iterator[Line]:
        name = edge["Destination"]
        again = "  ↑" if name in self.seen and self.outgoing.get(name) else ""
        up = _format_instance_count(self.services.get(name))
        load = edge["RequestsPerSecond"] / self.busiest
        yield Line(f"{prefix}{name}{up}{again}", edge, load, indent=inner)
        yield from self._target_lines(edge, inner)
        yield from self.child_lines(name, inner)

    def _target_lines(self, edge: GraphEdge, prefix: str) -> Iterator[Line]:
        targets = edge["Targets"]
        if len(targets) < 2 and not any(target["Subset"] or _is_failover(edge, target) for target in targets):
            return
        for target in targets:
            part = f"  {target['Requests'] / edge['Requests']:.0%}" if edge["Requests"] else ""
            name = target["Subset"] or target.get("Service") or target["Target"].rsplit(".", 3)[0]
            name = qualified(name, target.get("Peer", "")) or "(no target)"
            yield Line(f"{prefix}∙ {name}{part}", target, style="dim", indent=f"{prefix}  ")


def _is_failover(edge: GraphEdge, target: EdgeTarget) -> bool:
    """Whether the calls went to a peer that their caller did not name."""
    return target.get("Peer", "") not in ("", split_qualified(edge["Destination"])[1])


def _format_instance_count(service: GraphService | None) -> str:
    if not service or not service["Instances"]:
        return ""
    up = service["Healthy"]
    of = service["Instances"]
    return f"  {up}/{of} up" if up < of else f"  ×{of}"


def tree_lines(graph: Graph) -> list[Line]:
    outgoing: dict[str, list[GraphEdge]] = {}
    for edge in graph["Edges"]:
        outgoing.setdefault(edge["Source"], []).append(edge)
    for edges in outgoing.values():
        edges.sort(key=lambda edge: -edge["RequestsPerSecond"])
    services = {service["Name"]: service for service in graph["Services"]}
    busiest = max((edge["RequestsPerSecond"] for edge in graph["Edges"]), default=0.0) or 1.0
    walk = _Walk(services, outgoing, busiest)
    called = {edge["Destination"] for edge in graph["Edges"]}
    callers = [name for name in (HIDDEN_CALLERS, *services) if name in outgoing and name not in called]
    tree = [line for name in callers for line in walk.root_lines(name)]
    circular = [name for name in outgoing if name not in walk.seen]
    for name in circular:  # services in a call cycle have no root above them, so start at any of them
        if name not in walk.seen:
            tree += walk.root_lines(name)
    quiet = [name for name in services if name not in outgoing and name not in called]
    unknown = [name for name in quiet if services[name].get("State") == "unknown"]
    idle = [name for name in quiet if services[name].get("State") != "unknown"]
    for title, names in ("no calls", idle), ("no metrics", unknown):
        if names:
            tree.append(Line(f"{title}: {', '.join(names)}", style="dim"))
    return tree


def render_graph(graph: ShownGraph, page: Page) -> Text:
    window = format_window(graph)
    title = f"{window} at {graph['At']}" if "At" in graph else f"calls of the last {window}"
    tree = render_table(page, [title], _COLUMNS, [_row(line) for line in tree_lines(graph)], spare=_BAR)
    sick = sorted(filter(is_unhealthy, graph["Edges"]), key=state_rank)
    notes = [(origin, "bold red") for origin in (*failure_origins(graph), *sick_without_calls(graph))]
    for edge in sick:
        text = f"{edge['State']}: {edge['Source']} ▶ {edge['Destination']}: {edge['Why']}"
        notes.append((text, STATE_COLOURS.get(edge["State"], "")))
    notes += [(line, STATE_COLOURS["denied"]) for line in refused_hosts(graph)]
    notes += [(note, "dim") for note in graph.get("Notes", ())]
    return join_lines(
        [line for block in (*tree, *(page.wrap_text(*note) for note in notes)) for line in block]
    )


def _row(line: Line) -> Row:
    figures = line.rates
    if figures is None:
        return Row([line.text], {}, line.style)
    refusal = _refusal_state(figures)
    texts = table_cells(figures)
    styles = {
        "errors": severity_colour(figures["ErrorRate"]),
        "given up": severity_colour(figures["GivenUpRate"]),
    }
    styles[_BAR] = STATE_COLOURS[refusal] if refusal else _colour(figures)
    bar = {_BAR: refusal or "▇" * round(line.share * BAR_CELLS)} if texts else {}
    return Row([line.text], texts | bar, line.style, [format_activity(figures)], line.indent, styles)


def _refusal_state(figures: Figures) -> str:
    state = str(figures.get("State"))
    return state if state in ("denied", "refused") else ""


def severity_colour(part: float) -> str:
    return "red" if part >= BAD else "yellow" if part >= WARN else "green"


def _colour(figures: Figures) -> str:
    """Picks a colour from an unhealthy state, or else from the failure rate, which misses hanging calls."""
    if is_unhealthy(figures):
        return STATE_COLOURS.get(str(figures.get("State")), "red")
    return severity_colour(failure_rate(figures))


def to_dot(graph: Graph) -> str:
    """Renders the service graph in Graphviz's DOT language, for `weft graph --format dot | dot -Tsvg`."""
    parts = ["digraph mesh {", "  rankdir=LR;", '  node [shape=box, style=rounded, fontname="sans-serif"];']
    for service in graph["Services"]:
        label = service["Name"] + _format_instance_count(service)
        parts.append(f"  {_quote(service['Name'])} [label={_quote(label)}];")
    busiest = max((edge["RequestsPerSecond"] for edge in graph["Edges"]), default=0.0) or 1.0
    for edge in graph["Edges"]:
        rate = format_rate(edge["RequestsPerSecond"])
        errors = format_percent(edge["ErrorRate"])
        label = f"{rate}\\n{errors} errors\\np99 {format_ms(edge['P99Ms'])}"
        label += f"\\n{format_percent(edge['GivenUpRate'])} given up" if edge["GivenUp"] else ""
        label += f"\\n{edge['Open']} open" if edge["Open"] else ""
        label += "".join(f"\\n{part}" for part in format_waits(edge))
        width = 1 + 4 * edge["RequestsPerSecond"] / busiest
        colour = {"green": "black", "yellow": "orange"}.get(_colour(edge), "red")
        if refusal := _refusal_state(edge):
            label = f"{format_rate(edge['RequestsPerSecond'])}\\n{refusal}"
            colour = "purple, style=dotted"
        ends = f"{_quote(edge['Source'])} -> {_quote(edge['Destination'])}"
        parts.append(f'  {ends} [label="{label}", penwidth={width:.1f}, color={colour}];')
    return "\n".join((*parts, "}"))


def _quote(text: str) -> str:
    return '"' + printable(text).replace("\\", "\\\\").replace('"', '\\"') + '"'
