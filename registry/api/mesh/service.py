"""`/v1/mesh/service/:service`: the calls to one service, by instance, route and gRPC method."""

from collections.abc import Iterator
from operator import itemgetter

from weft.answers import traffic as answers
from weft.kernel.steps import Steps
from weft.protocol.instance_states import Rank, State

from ...catalog.tables.checks import CRITICAL, PASSING
from ...measurements.flows import NO_FIGURES, Figures, Flow, Reports, sum_by_method, sum_by_route, to_figures
from ...measurements.graph import routed_service
from ...measurements.tally import Edge, Tally
from ...measurements.verdict import Health, explain_health, failure_level, health_of
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import Rights
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader
from .common_parameters import AT, SEES_EDGES, SERVICE, WINDOW
from .known_services import is_known_service, similar_service
from .service_states import (
    ServiceState,
    count_by_state,
    evaluate_health,
    is_readable,
    node_and_id,
    render_failures,
)
from .traffic_view import TrafficView, cached_reply, require_readable
from .verdicts import MISSING_REPORTS, render_verdict

ROUTES = Routes("traffic")
_SOURCE = parameters.text("source", "Count only this service's sidecars in `CallerStates`.")

ROWS_MAX = {"Instances": 1000, "Routes": 100, "Methods": 100}
NO_ROUTES_NOTE = "The history holds no routes and no methods. A window of up to 60s that ends now has them."


_Rank = tuple[Health, float, int]


@ROUTES.add(
    "GET /v1/mesh/service/{service}",
    IN_HANDLER,
    answers.ServiceTraffic,
    Rights("`service:read` on the service, and on `source`"),
    SEES_EDGES,
    SERVICE,
    WINDOW,
    AT,
    _SOURCE,
    at_leader,
)
async def get_service_traffic(call: Call) -> Reply:
    """Read the calls to a service."""
    if not call.name:
        raise BadRequest("Missing service name")
    require_readable(call, call.name)
    if source := _SOURCE.of(call.query):
        require_readable(call, source)
    return await cached_reply(call, _build_response)


def _build_response(view: TrafficView) -> Steps[answers.ServiceTraffic]:
    name = view.call.name
    reports = view.traffic.reports
    coverage = view.coverage()
    states, _ = yield from evaluate_health(view, (name,), view.flows(name))
    state = states[name]
    instances = list(_instance_rows(view, name, state))
    routes = [] if reports is None else (yield from _route_rows(view, name, reports))
    methods = [] if reports is None else (yield from _method_rows(view, name, reports))
    if reports is None and view.is_known:
        coverage["Notes"].append(NO_ROUTES_NOTE)
    is_known = is_known_service(view, name)
    return {
        **coverage,
        "Name": name,
        "Known": is_known,
        "Similar": "" if is_known else similar_service(view.state, view.may_read, name),
        "State": state.health.label,
        "Why": state.reason(view),
        **render_failures(view, (state,)),
        **view.rates(view.traffic.total(state.inbound)),
        "Instances": _worst_first("Instances", instances, coverage["Notes"]),
        "Routes": _worst_first("Routes", routes, coverage["Notes"]),
        "Methods": _worst_first("Methods", methods, coverage["Notes"]),
    }


def _rank(health: Health, figures: Figures) -> _Rank:
    return health, -figures.bad / (figures.requests or 1), -figures.requests


def _worst_first[Row: (answers.InstanceTraffic, answers.RouteTraffic, answers.MethodTraffic)](
    key: str, rows: list[tuple[_Rank, Row]], notes: list[str]
) -> list[Row]:
    """Adds to `notes` if it leaves rows out."""
    if len(rows) > ROWS_MAX[key]:
        notes.append(f"This lists the worst {ROWS_MAX[key]:,} of {len(rows):,} {key.lower()}.")
    return [row for _, row in sorted(rows, key=itemgetter(0))[: ROWS_MAX[key]]]


def _instance_rows(
    view: TrafficView, name: str, state: ServiceState
) -> Iterator[tuple[_Rank, answers.InstanceTraffic]]:
    """Yields the registered instances, and deregistered instances that had calls.

    For the past it yields only those that had calls, because the others may not have existed.
    """
    measured = (instance for instance in view.traffic.instances if instance.destination == name)
    flows = {
        node_and_id(instance): instance for instance in view.call.read_filter.filter(measured, is_readable)
    }
    statuses = {(entry.node.name, entry.service.id): entry.status for entry in state.entries}
    for place in sorted(flows.keys() | (statuses.keys() if view.is_live else set())):
        flow = flows.get(place) or Flow("", name, NO_FIGURES)
        status = statuses.get(place, "")
        callers = view.traffic.ejected.get(flow[:2], 0)
        states = view.traffic.states.get(flow[:2])
        health, reason = _instance_health(
            flow.figures, status if view.is_live else "", count_by_state(states) or {}
        )
        if (view.without_calls if health is Health.IDLE else view.unless_missed(health)) is Health.UNKNOWN:
            health = Health.UNKNOWN
            reason = MISSING_REPORTS
        row: answers.InstanceTraffic = {
            "Node": place[0],
            "ID": place[1],
            "Status": status,
            "Why": reason,
            "FailingSince": view.format_time(flow.onset_s)
            if callers or failure_level(flow.figures)
            else None,
            "EjectedBy": callers,
            "CallerStates": count_by_state(states, _SOURCE.of(view.call.query)),
            "State": health.label,
            **view.rates(flow.figures),
        }
        yield _rank(health, flow.figures), row


def _instance_health(figures: Figures, status: str, states: dict[str, int]) -> tuple[Health, str]:
    """Returns an instance's health and the reason for it. Denied calls do not count as failures."""
    health = health_of(figures, is_allowed=True)
    reasons = ["no calls" if health is Health.IDLE else explain_health(figures, health)]
    for code, count in states.items():
        state = State(code)
        callers = f"{count:,} caller{'s' * (count != 1)}"
        if state.rank is Rank.AVOIDED:
            health = min(health, Health.DEGRADED)
            reasons.append(
                f"{'ejected' if state is State.EJECTED else 'avoided'} by {callers}: {state.reason}"
            )
        elif state is State.UNCHECKED:
            reasons.append(f"used by {callers}: {state.reason}")
        else:
            reasons.append(f"{code} for {callers}")
    if status not in ("", PASSING):
        is_down = status == CRITICAL and State.UNCHECKED not in states
        health = min(health, Health.DOWN if is_down else Health.DEGRADED)
        reasons.append(f"its checks are {status}")
    return health, "; ".join(reasons)


def _route_rows(
    view: TrafficView, name: str, reports: Reports
) -> Steps[list[tuple[_Rank, answers.RouteTraffic]]]:
    tallies = yield from sum_by_route(reports, name)
    by_shown: dict[Edge, list[Edge]] = {}  # the hidden callers of a route share one row
    for edge in view.call.read_filter.filter(tallies, lambda _, edge: view.may_read(routed_service(edge))):
        by_shown.setdefault(edge._replace(source=view.shown_caller(edge.source)), []).append(edge)
    rows = []
    for shown, edges in sorted(by_shown.items()):
        if (figures := to_figures(Tally.merge(tallies[edge] for edge in edges))) != NO_FIGURES:
            flows = sorted((_route_flow(edge, tallies[edge]) for edge in edges), key=view.judge.health)
            health = view.judge.health(flows[0])
            row: answers.RouteTraffic = {
                "Source": shown.source,
                "Route": shown.route,
                "Target": shown.target,
                "Why": render_verdict(view, flows, figures, health)["Why"],
                "State": health.label,
                **view.rates(figures),
            }
            rows.append((_rank(health, figures), row))
        yield
    return rows


def _route_flow(edge: Edge, tally: Tally) -> Flow:
    return Flow(edge.source, edge.destination, to_figures(tally), ((routed_service(edge), tally.ended, 0),))


def _method_rows(
    view: TrafficView, name: str, reports: Reports
) -> Steps[list[tuple[_Rank, answers.MethodTraffic]]]:
    tallies = yield from sum_by_method(reports, name)
    rows = []
    for part in sorted(tallies):
        if (figures := to_figures(tallies[part])) != NO_FIGURES:
            health = health_of(figures)
            row = answers.MethodTraffic(Method=part.name, State=health.label, **view.rates(figures))
            rows.append((_rank(health, figures), row))
        yield
    return rows
