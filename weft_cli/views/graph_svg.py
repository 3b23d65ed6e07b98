"""Draws the response of `/v1/mesh/picture` as SVG. Each state shows as a label, a line style and a colour."""

from xml.etree.ElementTree import Element, SubElement, indent, tostring

from weft.answers.traffic import Arrow, Box, Picture
from weft.kernel.escape import printable

from .figures import failure_rate, format_ms, format_percent, format_rate, unusual_waits

NAME_CHARS_MAX = 20  # a longer name does not fit its box
LABELS_MAX = 40  # in a graph with more edges than this, only unhealthy edges get a label
LABEL_WIDTH, LABEL_HEIGHT = 96, 34  # the space that the server's layout reserves for an edge's label
CHAR_WIDTH = 7.3  # the width of one character in the monospace font
_PLAIN = ("#57606a", "none")
_STYLES = {  # colour and dashes
    "down": ("#b3261e", "none"),
    "denied": ("#7b2cbf", "2 4"),
    "failing": ("#b3261e", "8 4"),
    "forbidden": ("#b3261e", "2 4"),
    "refused": ("#0b57d0", "8 3 2 3"),
    "degraded": ("#8a5a00", "14 4"),
}


def to_svg(picture: Picture) -> str:
    width, height = picture["Width"], picture["Height"]
    root = Element("svg", xmlns="http://www.w3.org/2000/svg", viewBox=f"0 0 {width} {height}")
    _add(root, "title", f"Calls from {picture['Since']} to {picture['Until']}")
    _add(root, "rect", width=width, height=height, fill="white")
    for colour in sorted({colour for colour, _ in (_PLAIN, *_STYLES.values())}):
        size = {"markerUnits": "userSpaceOnUse", "markerWidth": 10, "markerHeight": 10}
        arrow = _add(root, "marker", "", **size, id=f"arrow-{colour[1:]}", refX=9, refY=5, orient="auto")
        _add(arrow, "path", d="M0 0L10 5L0 10Z", fill=colour)
    canvas = _add(root, "g", font_family="monospace", font_size=12, text_anchor="middle")
    edges = picture["Edges"]
    plain = [edge for edge in edges if len(edges) > LABELS_MAX and edge["State"] not in _STYLES]
    for edge in reversed(edges):  # draw the worst edges last, so that they are on top
        _draw_edge(canvas, edge, is_faint=edge in plain)
    for edge in _non_overlapping([edge for edge in edges if edge not in plain]):
        _draw_label(canvas, edge)
    for box in picture["Boxes"]:
        _draw_box(canvas, box, is_live=picture.get("Live", True))
    indent(root)
    return tostring(root).decode()


def _non_overlapping(edges: list[Arrow]) -> list[Arrow]:
    """Returns the edges whose labels overlap no earlier label. In a small mesh, all labels fit."""
    labelled: list[Arrow] = []
    for edge in edges:
        x, y = edge["LabelX"], edge["LabelY"]
        if all(
            abs(other["LabelX"] - x) >= LABEL_WIDTH or abs(other["LabelY"] - y) >= LABEL_HEIGHT
            for other in labelled
        ):
            labelled.append(edge)
    return labelled


def _draw_edge(canvas: Element, edge: Arrow, *, is_faint: bool) -> None:
    colour, dashes = _STYLES.get(edge["State"], _PLAIN)
    line = _add(
        canvas,
        "path",
        d=edge["Path"],
        fill="none",
        stroke=colour,
        stroke_width=2 if edge["State"] in _STYLES else 1.2,
        stroke_dasharray=dashes,
        opacity=0.35 if is_faint else 1,
        marker_end=f"url(#arrow-{colour[1:]})",
    )
    _add(line, "title", edge["Why"])


def _draw_label(canvas: Element, edge: Arrow) -> None:
    (colour, _) = _STYLES.get(edge["State"], _PLAIN)
    lines = (edge["State"], _edge_metric(edge))
    width = min(LABEL_WIDTH, round(max(map(len, lines)) * CHAR_WIDTH) + 8)
    group = _add(canvas, "g", transform=f"translate({edge['LabelX']} {edge['LabelY']})", fill=colour)
    group.set("class", "label")
    _add(group, "title", edge["Why"])
    size = {"x": -width / 2, "y": -LABEL_HEIGHT / 2, "width": width, "height": LABEL_HEIGHT}
    _add(group, "rect", "", **size, rx=6, fill="white", stroke=colour, stroke_width=0.5)
    for text, y in zip(lines, (-3, 12), strict=True):
        _add(group, "text", text, y=y)


def _edge_metric(edge: Arrow) -> str:
    lost = failure_rate(edge)
    if lost and edge["State"] in ("failing", "degraded"):
        return format_percent(lost)
    if edge["State"] == "forbidden":
        return f"{edge['Forbidden']:,} passed"
    if edge["State"] == "degraded" and unusual_waits(edge):
        return f"{unusual_waits(edge):,} blocked"
    if "Waits" in edge and edge["Waits"]["Answered"]:
        return f"wait {format_ms(edge['Waits']['P99Ms'])}"
    if not edge["Requests"] and edge["Open"]:
        return f"{edge['Open']} open"
    return format_rate(edge["RequestsPerSecond"])


def _draw_box(canvas: Element, box: Box, *, is_live: bool) -> None:
    (colour, dashes) = _STYLES.get(box["State"], _PLAIN)
    name = box["Name"]
    width = box["Width"]
    group = _add(canvas, "g", transform=f"translate({box['X']} {box['Y']})")
    group.set("class", "box")
    _add(group, "title", f"{name}: {box['Why']}")
    _add(
        group,
        "rect",
        width=width,
        height=box["Height"],
        rx=6,
        fill="white",
        stroke=colour,
        stroke_width=3 if box["Origin"] else 1,
        stroke_dasharray="none" if box["Origin"] else dashes,
    )
    short = name if len(name) <= NAME_CHARS_MAX else f"{name[: NAME_CHARS_MAX - 1]}…"
    _add(group, "text", short, x=width // 2, y=19, font_weight="bold")
    summary = _summary(box, is_live)
    size = min(12, round(12 * (width - 8) / (len(summary) * CHAR_WIDTH), 1))
    _add(group, "text", summary, x=width // 2, y=35, fill=colour, font_size=size)


def _summary(box: Box, is_live: bool) -> str:
    if box["Origin"]:
        return "failures begin here"
    if not (is_live and box["Instances"]) or box["Kind"] == "folded":
        return box["State"]
    healthy = box["Healthy"]
    return f"{box['State']}, {healthy}/{box['Instances']} healthy"


def _add(parent: Element, tag: str, text: str = "", **attributes: object) -> Element:
    element = SubElement(
        parent, tag, {name.replace("_", "-"): str(value) for name, value in attributes.items()}
    )
    element.text = printable(text)
    return element
