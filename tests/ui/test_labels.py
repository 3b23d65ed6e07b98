"""Chromium measures the graph of six services: all text is readable, and nothing covers it."""

from itertools import combinations, pairwise
from urllib.parse import parse_qs, urlsplit

import pytest

from registry.ui.picture.columns import columns
from registry.ui.picture.layout import lay_out
from tests.support.real_processes.dev import running_dev
from tests.ui.browser import visit
from weft_cli.views.graph_svg import to_svg

pytestmark = pytest.mark.long

NAMES = ["web", "orders", "catalog", "WAREHOUSE-MANAGEMENT-WEST", "payments", "shipping"]
SHAPES = {
    "shop": [(0, 1), (0, 2), (1, 3), (2, 3), (1, 4), (1, 5)],
    "chain": [*pairwise(range(6))],
    "fan": [(0, it) for it in range(1, 6)],
    "tangle": [(0, 2), (0, 3), (1, 2), (1, 3), (2, 4), (4, 2), (0, 5), (3, 5), (5, 5)],
}
STATES = ["degraded", "ok", "denied", "ok", "failing"]
FIGURES = {
    "GivenUpRate": 0,
    "Requests": 9,
    "RequestsPerSecond": 12345,
    "ErrorRate": 0.0123,
    "P99Ms": 18.1,
    "Reasons": {},
}
FONT_PX_MIN = 10.8
MEASURE = """(parts) => parts.map((part) => {
  const area = (it) => ["left", "top", "right", "bottom"].map((side) => it.getBoundingClientRect()[side]);
  const size = (it) => parseFloat(getComputedStyle(it).fontSize) * it.getScreenCTM().a;
  const texts = [...part.querySelectorAll("text")].map((it) => [area(it), size(it)]);
  return [area(part.querySelector("rect")), texts, area(part.closest("svg"))];
})"""


@pytest.fixture(scope="module")
def dev():
    with running_dev() as server:
        server.register({"Name": "web", "Port": 1, "Connect": {"SidecarService": {}}})
        yield server


def picture_of(dev, shape, width=None):
    """The server's answer for one idle service, filled with a mesh of this shape."""
    found = dev.ok("GET", "/v1/mesh/picture?idle")
    pairs = [(NAMES[one], NAMES[other]) for one, other in SHAPES[shape]]
    layout = lay_out(frozenset(columns(NAMES, pairs).items()), frozenset(pairs), width)
    box = found["Boxes"][0] | {"State": "degraded", "Instances": 120, "Passing": 119, "Healthy": 119}
    edges = [
        {"Source": one, "Destination": other, "State": STATES[at % len(STATES)], "Why": "", **FIGURES}
        | {"Path": it.path, "LabelX": it.label[0], "LabelY": it.label[1]}
        for at, ((one, other), it) in enumerate(layout.curves.items())
    ]
    boxes = [box | {"ID": name, "Name": name, "X": x, "Y": y} for name, (x, y) in layout.corners.items()]
    size = {"Width": layout.width, "Height": layout.height, "Direction": layout.direction}
    return found | size | {"Boxes": boxes, "Edges": edges}


def holds(outer, inner):
    return outer[0] <= inner[0] and outer[1] <= inner[1] and inner[2] <= outer[2] and inner[3] <= outer[3]


def assert_readable(tab, shape):
    parts = tab.locator(".box, .label").evaluate_all(MEASURE)
    assert len(parts) == len(NAMES) + len(SHAPES[shape]), shape
    for area, texts, frame in parts:
        assert holds(frame, area), shape
        assert all(holds(area, it) and size >= FONT_PX_MIN for it, size in texts), (shape, area, texts)
    for (one, *_), (other, *_) in combinations(parts, 2):
        assert one[2] < other[0] or other[2] < one[0] or one[3] < other[1] or other[3] < one[1], shape


@pytest.mark.parametrize(("width", "height"), [(1440, 860), (1280, 720), (390, 844)])
def test_graph_page_is_readable_without_horizontal_scrolling(tab, dev, width, height, tmp_path):
    def answer(route):
        (asked,) = parse_qs(urlsplit(route.request.url).query)["width"]
        route.fulfill(json=picture_of(dev, shape, int(asked)))

    tab.set_viewport_size({"width": width, "height": height})
    tab.route("**/v1/mesh/picture*", answer)
    for shape in SHAPES:
        visit(tab, f"http://{dev.http}/ui/mesh")
        tab.screenshot(path=tmp_path / f"{shape}.png", full_page=True)
        assert_readable(tab, shape)
        assert tab.evaluate("() => document.documentElement.scrollWidth") <= width
    tab.unroute_all(behavior="wait")


def test_cli_svg_export_is_readable(tab, dev, tmp_path):
    for shape in SHAPES:
        picture = picture_of(dev, shape)
        tab.set_viewport_size({"width": picture["Width"], "height": picture["Height"]})
        (file := tmp_path / f"{shape}.svg").write_text(to_svg(picture))
        tab.goto(file.as_uri())
        assert_readable(tab, shape)
