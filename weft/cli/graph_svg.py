"""Draws the answer of `/v1/mesh/picture` as an SVG file. A state is a word, a line style and a colour."""

from typing import Any
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from ..kernel.escape import printable
from .figures import rate

NAME_CHARS_MAX = 20  # that fit into a box
LABELS_MAX = 40  # with more edges, only the sick ones get a label
_PLAIN = ("#57606a", "none")
_STYLES = {  # colour and dashes
    "down": ("#b3261e", "none"),
    "denied": ("#7b2cbf", "2 4"),
    "failing": ("#b3261e", "8 4"),
    "refused": ("#0b57d0", "8 3 2 3"),
    "degraded": ("#8a5a00", "14 4"),
}


def svg(picture: dict[str, Any]) -> str:
    width, height = picture["Width"], picture["Height"]
    root = Element("svg", xmlns="http://www.w3.org/2000/svg", viewBox=f"0 0 {width} {height}")
    _add(root, "title", f"Calls from {picture['Since']} to {picture['Until']}")
    _add(root, "rect", width=width, height=height, fill="white")
    arrow = _add(root, "marker", id="arrow", markerWidth=6, markerHeight=6, refX=6, refY=3, orient="auto")
    _add(arrow, "path", d="M0 0L6 3L0 6Z", fill=_PLAIN[0])
    canvas = _add(root, "g", font_family="sans-serif", font_size=12, text_anchor="middle")
    for edge in reversed(picture["Edges"]):  # the worst on top
        _edge(canvas, edge, is_crowded=len(picture["Edges"]) > LABELS_MAX)
    for box in picture["Boxes"]:
        _box(canvas, box)
    indent(root)
    return tostring(root).decode()


def _edge(canvas: Element, edge: dict[str, Any], *, is_crowded: bool) -> None:
    state = edge["State"] if edge["State"] in _STYLES else ""
    colour, dashes = _STYLES.get(state, _PLAIN)
    is_faint = is_crowded and not state
    group = _add(canvas, "g", stroke_width=2 if state else 1.2, opacity=0.35 if is_faint else 1)
    _add(group, "title", edge["Why"])
    _add(
        group,
        "path",
        d=edge["Path"],
        fill="none",
        stroke=colour,
        stroke_dasharray=dashes,
        marker_end="url(#arrow)",
    )
    if not is_faint:
        label = f"{state} {rate(edge['RequestsPerSecond'])}".strip()
        halo = {"stroke": "white", "stroke_width": 4, "paint_order": "stroke"}
        _add(group, "text", label, x=edge["LabelX"], y=edge["LabelY"] - 5, fill=colour, **halo)


def _box(canvas: Element, box: dict[str, Any]) -> None:
    (colour, dashes), name, width = _STYLES.get(box["State"], _PLAIN), box["Name"], box["Width"]
    group = _add(canvas, "g", transform=f"translate({box['X']} {box['Y']})")
    _add(group, "title", f"{name}: {box['Why']}")
    _add(
        group,
        "rect",
        width=width,
        height=box["Height"],
        rx=6,
        fill="white",
        stroke=colour,
        stroke_dasharray=dashes,
    )
    short = name if len(name) <= NAME_CHARS_MAX else f"{name[: NAME_CHARS_MAX - 1]}…"
    _add(group, "text", short, x=width // 2, y=19, font_weight="bold")
    instances = f", {box['Passing']} of {box['Instances']} up" if box["Instances"] else ""
    _add(group, "text", box["State"] + instances, x=width // 2, y=35, fill=colour)


def _add(parent: Element, tag: str, text: str = "", **attributes: object) -> Element:
    made = SubElement(parent, tag, {name.replace("_", "-"): str(it) for name, it in attributes.items()})
    made.text = printable(text)
    return made
