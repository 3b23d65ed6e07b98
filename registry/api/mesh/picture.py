"""`/v1/mesh/picture`: the service graph, laid out for the UI and `weft graph --format svg`."""

import zlib
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import chain

from weft.answers import traffic as answers
from weft.kernel.steps import Steps
from weft.protocol.placeholder_names import HIDDEN

from ...acl.access import Access
from ...measurements.flows import Pair
from ...measurements.verdict import Health
from ...ui.picture.fold import FOLDED, Box, fold
from ...ui.picture.layers import BOX_HEIGHT, BOX_WIDTH, Curve, Point
from ...ui.picture.layout import is_small, lay_out
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.parameters import Parameter
from ..http.permission import IN_HANDLER
from ..http.query import Query
from ..http.respond import Reply
from ..http.route import at_leader
from .common_parameters import AT, MAY_READ_SOME, SEES_EDGES, WINDOW
from .service_states import ServiceState, evaluate_health, render_census, render_failures
from .shown_edges import ShownEdge, render_edge, shown_edges
from .traffic_view import TrafficView, cached_reply

ROUTES = Routes("traffic")
_FOCUS = parameters.text("focus", "Only this service and its neighbours.")
_SEARCH = parameters.text("search", "Only services with this text in their name, and their neighbours.")
_IDLE = parameters.flag("idle", "Also draw healthy services without calls.")
_WIDTH = Parameter("width", "The pixels that the picture should fit.", int, Query.text)

MEMBERS_MAX = 20  # a box that stands for several services lists at most this many names
WIDTH_DIGITS_MAX = 5
HIDDEN_REASON = "it stands for all services that the token may not read"


@ROUTES.add(
    "GET /v1/mesh/picture",
    IN_HANDLER,
    answers.Picture,
    MAY_READ_SOME,
    SEES_EDGES,
    WINDOW,
    AT,
    _FOCUS,
    _SEARCH,
    _IDLE,
    _WIDTH,
    at_leader,
)
async def get_picture(call: Call) -> Reply:
    """Read the service graph with a layout.

    It has at most 80 boxes, for unhealthy and denied services first.
    """
    return await cached_reply(call, _build_response)


def _build_response(view: TrafficView) -> Steps[answers.Picture]:
    flows = view.flows()
    busy = {name for flow in flows for name in view.shown_pair(flow)} - HIDDEN
    readable = busy | set(view.filter_readable(view.mesh_services()))
    wanted = _selected_services(view, readable)
    if wanted is None:
        names = readable
    else:
        flows = [flow for flow in flows if not wanted.isdisjoint(flow[:2])]
        names = wanted.union(*map(view.shown_pair, flows)) - HIDDEN
    services, healths = yield from evaluate_health(view, names if view.is_known else (), flows)
    if wanted is None and not _IDLE.of(view.call.query):
        services = {
            name: state for name, state in services.items() if name in busy or state.health < Health.OK
        }
    shown = shown_edges(view, flows, healths)
    calls = {pair: edge.health for pair, edge in shown.items()}
    # Nothing is told of the hidden services themselves.
    hidden = {
        name: ServiceState((), False, 0, 0, Health.UNKNOWN)
        for name in sorted(HIDDEN.intersection(chain(*shown)))
    }
    drawn = services | hidden
    boxes, edges = fold({name: service.health for name, service in drawn.items()}, calls, wanted or ())
    yield
    columns = frozenset((key, box.column) for key, box in boxes.items())
    layout = lay_out(columns, frozenset(edges), _parse_width(_WIDTH.of(view.call.query)))
    yield
    return {
        **view.coverage(),
        "Width": layout.width,
        "Height": layout.height,
        "Direction": layout.direction,
        "Small": is_small(len(boxes), len(edges)),
        "Layout": f"{zlib.crc32(repr(layout.corners).encode()):08x}",
        "Totals": {
            "Services": len(services),
            "Edges": len(shown),
            "Folded": len(services.keys() - boxes.keys()),
            "Idle": len(readable - busy),
            "EdgesNotDrawn": len(shown) - sum(map(len, edges.values())),
            "States": {health.label: count for health, count in sorted(Counter(calls.values()).items())},
        },
        "Empty": "" if boxes else _empty_reason(view, readable, wanted),
        "Boxes": [
            _render_box(view, key, boxes[key], at, drawn, wanted) for key, at in layout.corners.items()
        ],
        "Edges": [
            _render_arrow(view, ends, layout.curves[ends], {pair: shown[pair] for pair in pairs})
            for ends, pairs in edges.items()
        ],
    }


def _parse_width(text: str) -> int | None:
    if text and not (text.isdecimal() and len(text) <= WIDTH_DIGITS_MAX):
        raise BadRequest(f"width {text[:40]!r}: must be a number of pixels")
    return int(text) if text else None


def _selected_services(view: TrafficView, readable: set[str]) -> set[str] | None:
    focus = _FOCUS.of(view.call.query)
    search = _SEARCH.of(view.call.query).strip().casefold()
    if not (focus or search):
        return None
    return {name for name in readable if name == focus or (search and search in name.casefold())}


def _empty_reason(view: TrafficView, readable: set[str], wanted: set[str] | None) -> str:
    if not view.is_known:
        return "no-history"
    if wanted is not None:
        return "no-match"
    if readable:
        return "no-calls" if view.without_calls is Health.IDLE else "no-reports"
    return "no-services" if view.call.caller.may.allows_all("service", Access.READ) else "no-rights"


def _render_box(
    view: TrafficView,
    key: str,
    box: Box,
    corner: Point,
    services: Mapping[str, ServiceState],
    wanted: set[str] | None,
) -> answers.Box:
    members = [services[name] for name in box.members]
    is_folded = key.startswith(FOLDED)
    requests = sum(flow.figures.requests for member in members for flow in member.inbound)
    return {
        "ID": key,
        "Name": f"{len(members)} more" if is_folded else key,
        "Kind": "folded" if is_folded else "hidden" if key in HIDDEN else "service",
        "X": corner[0],
        "Y": corner[1],
        "Width": BOX_WIDTH,
        "Height": BOX_HEIGHT,
        "Column": box.column,
        "State": members[0].health.label,
        "Why": HIDDEN_REASON if key in HIDDEN else _health_reason(view, members),
        **render_failures(view, members),
        **render_census(members),
        "RequestsPerSecond": round(requests / view.traffic.span_s, 3),
        "Match": wanted is not None and not wanted.isdisjoint(box.members),
        "Count": len(members),
        "Members": box.members[:MEMBERS_MAX] if is_folded else [],
    }


def _health_reason(view: TrafficView, members: Sequence[ServiceState]) -> str:
    if len(members) > 1:
        counts = Counter(member.health.label for member in members)
        return ", ".join(f"{count} {word}" for word, count in counts.items())
    return members[0].reason(view)


def _render_arrow(
    view: TrafficView, ends: Pair, curve: Curve, edges: Mapping[Pair, ShownEdge]
) -> answers.Arrow:
    """`edges` has the worst first. There are several if one end is a folded box."""
    pair, worst = next(iter(edges.items()))
    flows = [flow for edge in edges.values() for flow in edge.flows]
    rendered = render_edge(view, ends, ShownEdge(flows, worst.health))
    if ends != pair:
        rendered["Why"] = f"{pair[0]} to {pair[1]}: {render_edge(view, pair, worst)['Why']}"
    return {
        **rendered,
        "Path": curve.path,
        "LabelX": curve.label[0],
        "LabelY": curve.label[1],
        "Count": len(edges),
    }
