"""`/v1/mesh/graph`: recent calls between services, with the rates and errors that sidecars measured."""

from weft.answers import traffic as answers
from weft.kernel.steps import Steps
from weft.protocol.peers import split_qualified
from weft.protocol.placeholder_names import HIDDEN

from ...acl.authorizer import Authorizer
from ...catalog.tables.services import SERVICES
from ...measurements.flows import Pair, to_figures
from ...measurements.graph import service_and_subset
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.handling import Call
from ..http.parameters import Parameter
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader
from .common_parameters import AT, MAY_READ_SOME, ONLY, SEES_EDGES, WINDOW
from .service_states import ServiceState, evaluate_health, render_census, render_failures
from .shown_edges import ShownEdge, render_edge, shown_edges
from .traffic_view import TrafficView, cached_reply
from .unreachable import list_unreachable
from .unserved import list_unserved

ROUTES = Routes("traffic")
_ALL = parameters.flag("all", "Also list services outside the mesh.")
_EDGES = Parameter(
    "edges",
    "With `false`, leave out the edges.",
    bool,
    lambda query, name: not query.text(name) or query.boolean(name),
)


@ROUTES.add(
    "GET /v1/mesh/graph",
    IN_HANDLER,
    answers.Graph,
    MAY_READ_SOME,
    SEES_EDGES,
    WINDOW,
    AT,
    ONLY,
    _EDGES,
    _ALL,
    at_leader,
)
async def get_graph(call: Call) -> Reply:
    """Read the service graph."""
    return await cached_reply(call, _build_response)


def _build_response(view: TrafficView) -> Steps[answers.Graph]:
    query = view.call.query
    readable = view.flows()
    only = ONLY.of(query)
    has_edges = _EDGES.of(query)
    flows = [flow for flow in readable if not only or only in view.shown_pair(flow)]
    busy = {name for flow in flows for name in (flow.source, flow.destination)}
    names = view.filter_readable(busy | ({only} if only else _service_names(view)))
    states, calls = yield from evaluate_health(view, names, readable)
    services = []
    edges = []
    for name, state in states.items():
        services.append(_render_service(view, name, state))
        yield
    if has_edges:
        for pair, edge in shown_edges(view, flows, calls).items():
            edges.append(_render_edge(view, pair, edge))
            yield
    return {
        **view.coverage(),
        "Services": services,
        "Edges": edges,
        "RefusedHosts": _refused_hosts(view, only),
        "Unreachable": (yield from list_unreachable(view, only)),
        "Unserved": (yield from list_unserved(view, flows)),
    }


def _refused_hosts(view: TrafficView, only: str) -> list[answers.RefusedHost]:
    """Lists the refused calls by calling service and host, with the most frequent first."""
    hosts = (refusal for refusal in view.traffic.refused_hosts.items() if only in ("", refusal[0][0]))
    readable = view.call.read_filter.filter(hosts, lambda _, refusal: view.may_read(refusal[0][0]))
    return [{"Source": source, "Host": host, "Requests": requests} for (source, host), requests in readable]


def _service_names(view: TrafficView) -> set[str]:
    rows = view.state[SERVICES].values() if _ALL.of(view.call.query) else ()
    return view.mesh_services() | {row.name for row in rows if not row.connects_to}


def _render_service(view: TrafficView, name: str, state: ServiceState) -> answers.GraphService:
    return {
        "Name": name,
        **render_census((state,)),
        **view.rates(view.traffic.total(state.inbound)),
        "State": state.health.label,
        "Why": state.reason(view),
        **render_failures(view, (state,)),
    }


def _may_read_target(may: Authorizer, target: str) -> bool:
    """Whether the token may read the route target's service, which can differ from the called service."""
    return can_read.mesh_service(may, service_and_subset(target)[0])


def _render_edge(view: TrafficView, pair: Pair, edge: ShownEdge) -> answers.GraphEdge:
    link = view.traffic.links.get(pair) if HIDDEN.isdisjoint(pair) else None
    tallies = link.targets if link else {}
    targets = [
        _render_target(
            target, view.rates(edge.flows[0].figures if len(tallies) == 1 else to_figures(tallies[target]))
        )
        for target in view.call.read_filter.filter(sorted(tallies), _may_read_target)
    ]
    return {**render_edge(view, pair, edge), "Targets": targets}


def _render_target(target: str, rates: answers.Figures) -> answers.EdgeTarget:
    service, subset = service_and_subset(target)
    name, peer = split_qualified(service)
    shown: answers.EdgeTarget = {"Target": target, "Subset": subset, "Service": name, "Peer": peer, **rates}
    if not peer:
        del shown["Service"], shown["Peer"]
    return shown
