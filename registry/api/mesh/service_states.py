"""Rates each service's health by its checks and by the calls to it. The worse result counts."""

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field

from weft.answers import traffic as answers
from weft.kernel.steps import Steps
from weft.protocol.instance_states import REPORTED, Rank, State
from weft.protocol.peers import split_qualified

from ...acl.authorizer import Authorizer
from ...acl.imports import may_read_imported
from ...catalog.health import ServiceEntry, with_sidecar_checks
from ...catalog.imported import read_qualified
from ...catalog.tables.checks import CRITICAL, PASSING
from ...catalog.tables.services import split_instance_key
from ...measurements.flows import Callers, Flow, Pair, merge_figures
from ...measurements.reasons import APP_UNREACHABLE
from ...measurements.reporter import is_in_mesh
from ...measurements.verdict import Health, explain_health, failure_level, was_denied
from ...mesh.absence import has_failed
from ...mesh.gateways.egress_links import find_egress_link
from ...rollouts.judge.culprits import does_worse, failing_operations
from ..http import can_read
from .traffic_view import TrafficView
from .verdicts import MISSING_REPORTS, render_verdict

SICK_INSTANCES_MAX = 20  # a response lists at most this many failing instances per service


@dataclass(slots=True)
class ServiceState:
    """One service's health. `unhealthy` holds the instances that the token may read, and that callers avoid
    or that fail more calls than the service's other instances."""

    entries: Sequence[
        ServiceEntry
    ]  # the present instances that the token may read, with their sidecars' checks
    hides_instances: bool
    passing: int
    unchecked: int  # instances whose agent is lost, but that answer their callers
    health: Health = Health.IDLE
    inbound: list[Flow] = field(default_factory=list)
    worst: Flow | None = None  # the flow that makes the service unhealthy
    unhealthy: list[Flow] = field(default_factory=list)
    is_unmeasured: bool = False  # it runs outside the mesh, where nothing counts its calls
    operation: str = ""  # the one that has most of the failures

    @property
    def instances(self) -> int:
        return len(self.entries)

    @property
    def passing_places(self) -> set[Pair]:
        return {(entry.node.name, entry.service.id) for entry in self.entries if entry.status == PASSING}

    @property
    def failing_despite_checks(self) -> int:
        return (
            len(self.passing_places.intersection(map(node_and_id, self.unhealthy))) if self.unhealthy else 0
        )

    def reason(self, view: TrafficView) -> str:
        if self.worst is not None:
            return self._explain_flow(view, self.worst)
        if self.health is Health.OK and (
            denied := [flow for flow in self.inbound if was_denied(flow.figures)]
        ):
            return self._explain_flow(view, denied[0])
        if self.health is Health.UNKNOWN:
            return "it has no sidecar, so nothing counts its calls" if self.is_unmeasured else MISSING_REPORTS
        if view.is_live:
            return self._explain_checks()
        return (
            explain_health(view.traffic.total(self.inbound), self.health)
            if self.inbound
            else "it got no call"
        )

    def _explain_flow(self, view: TrafficView, flow: Flow) -> str:
        caller = view.shown_caller(flow.source)
        others = (other for other in self.inbound if other is not flow)
        flows = [flow, *(other for other in others if view.shown_caller(other.source) == caller)]
        verdict = render_verdict(view, flows, view.traffic.total(flows), self.health)
        return f"from {caller}: {verdict['Why']}"

    def _explain_checks(self) -> str:
        facts = []
        if self.instances:
            facts.append(f"{self.passing} of {self.instances} instances pass their checks")
        if self.unchecked:
            facts.append(f"{self.unchecked} without an agent still answer")
        if self.hides_instances:
            is_cause = self.health < Health.OK and self.passing == self.instances
            what = "an instance that fails its checks is" if is_cause else "instances are"
            facts.append(f"{what} hidden, because the token lacks node:read")
        return "; ".join(facts) or "no instance is known"


def render_census(services: Sequence[ServiceState]) -> answers.Census:
    passing = sum(service.passing for service in services)
    return {
        "Instances": sum(service.instances for service in services),
        "Passing": passing,
        "Healthy": passing - sum(service.failing_despite_checks for service in services),
        "InstancesHidden": any(service.hides_instances for service in services),
    }


def render_failures(view: TrafficView, services: Sequence[ServiceState]) -> answers.Failures:
    sick = [
        flow
        for service in services
        if service.health < Health.OK
        for flow in service.inbound
        if failure_level(flow.figures)
    ]
    worst = min((failure_level(flow.figures) or Health.OK for flow in sick), default=None)
    onsets = (
        flow.onset_s for flow in sick if flow.onset_s is not None and failure_level(flow.figures) is worst
    )
    instances = sorted(instance for service in services for instance in _sick_instances(view, service))
    slow = [flow for service in services for flow in service.inbound if flow.figures.slow]
    return {
        "Origin": any(flow.destination in view.failure_origins for flow in (*sick, *slow)),
        "FailingOperation": services[0].operation if len(services) == 1 else "",
        "FailingSince": view.format_time(min(onsets, default=None)),
        "Ejected": sum(
            flow[:2] in view.traffic.ejected for service in services for flow in service.unhealthy
        ),
        "SickInstances": [
            {"Node": node, "ID": service_id, "State": health.label}
            for health, node, service_id in instances[:SICK_INSTANCES_MAX]
        ],
    }


def _sick_instances(view: TrafficView, service: ServiceState) -> list[tuple[Health, str, str]]:
    """Lists the unhealthy instances that pass their checks. The past has no checks, so there it lists all."""
    if not service.unhealthy:
        return []
    passing = service.passing_places
    places = (
        (node_and_id(flow), failure_level(flow.figures) or Health.DEGRADED) for flow in service.unhealthy
    )
    return [(health, *place) for place, health in places if place in passing or not view.is_live]


def node_and_id(instance: Flow) -> Pair:
    return split_instance_key(instance.source)[1:]


def count_by_state(callers: Callers | None, source: str = "") -> dict[str, int]:
    """Counts the calling sidecars by the state that they report for one instance, such as ejected.

    With `source`, counts only that service's sidecars.
    """
    counts = Counter[str]()
    for (service, state), count in (callers or {}).items():
        if source in ("", service):
            counts[state.value] += count
    return {code: counts[code] for code in REPORTED if counts[code]}


def is_readable(may: Authorizer, instance: Flow) -> bool:
    """Whether the token may read the instance's node. The right to read the service is not checked here."""
    if split_qualified(instance.destination)[1]:
        return may_read_imported(may, "node")
    return can_read.node_name(may, node_and_id(instance)[0])


def evaluate_health(
    view: TrafficView, names: Iterable[str], flows: Iterable[Flow]
) -> Steps[tuple[dict[str, ServiceState], dict[Pair, Health]]]:
    services = {}
    calls = {}
    states = view.traffic.states
    answering = {
        (service, *split_instance_key(key)[1:])
        for key, service in states
        if any(state is State.UNCHECKED for _, state in states[key, service])
    }
    for name in names:
        services[name] = _state_by_checks(view, name, answering)
        yield
    for flow in flows:
        caller = services.get(flow.source)
        called = services.get(flow.destination)
        if caller:
            caller.health = min(caller.health, view.unless_missed(Health.OK))
        if caller or called:
            health = calls[flow.source, flow.destination] = view.health(flow)
            yield
        if called:
            called.inbound.append(flow)
            if health < called.health or (health is called.health and called.worst is None):
                called.health = health
                called.worst = flow if health < Health.OK else None
    avoided = {pair for pair in states if any(state.rank is Rank.AVOIDED for _, state in states[pair])}
    by_service: dict[str, list[Flow]] = {}
    for instance in view.traffic.instances:
        if instance.destination in services:
            by_service.setdefault(instance.destination, []).append(instance)
    relevant = [instance for own in by_service.values() for instance in _stand_out(own, avoided)]
    for instance in view.call.read_filter.filter(relevant, is_readable):
        services[instance.destination].unhealthy.append(instance)
    failing = {name for name, service in services.items() if service.worst and service.worst.figures.bad}
    if failing and view.traffic.reports:
        for name, operation in (yield from failing_operations(view.traffic.reports, failing)).items():
            services[name].operation = str(operation)
    return services, calls


def _state_by_checks(view: TrafficView, name: str, answering: Container[tuple[str, ...]]) -> ServiceState:
    """Rates a service by the checks of all its instances, but counts only those that the token may read.

    `answering` has the (service, node, id) of the instances whose agent is lost, but that answer calls.
    """

    def count_unchecked(entries: Iterable[ServiceEntry]) -> int:
        failing = (entry for entry in entries if entry.status != PASSING)
        return sum((name, entry.node.name, entry.service.id) in answering for entry in failing)

    endpoints = read_qualified(view.state, name, in_mesh=True).rows
    everything = with_sidecar_checks(read_qualified(view.state, name).rows, endpoints)
    entries = view.readable_instances(name, everything)
    is_unmeasured = view.is_live and _is_outside_mesh(view, name, everything)
    health = Health.UNKNOWN if is_unmeasured else view.without_calls
    # Checks count only for the present, because the traffic history does not record them.
    if view.is_live and any(entry.status != PASSING for entry in everything):
        routed = {(entry.node.name, entry.service.application_id) for entry in endpoints}
        called = [
            entry for entry in everything if (entry.node.name, entry.service.id) in routed
        ] or everything
        takes_calls = count_unchecked(called) or any(entry.status != CRITICAL for entry in called)
        health = Health.DEGRADED if takes_calls else Health.DOWN
        if not takes_calls and view.is_awaiting_proxies:  # their reports may show that an instance answers
            health = Health.DOWN if all(has_failed(entry.checks) for entry in called) else Health.UNKNOWN
    passing = sum(entry.status == PASSING for entry in entries)
    hides_instances = len(entries) < len(everything)
    unchecked = count_unchecked(entries)
    return ServiceState(entries, hides_instances, passing, unchecked, health, is_unmeasured=is_unmeasured)


def _is_outside_mesh(view: TrafficView, name: str, entries: Sequence[ServiceEntry]) -> bool:
    if not entries or entries[0].service.is_gateway:
        return False
    return not (is_in_mesh(view.state, name) or find_egress_link(view.state, name))


def _stand_out(instances: Sequence[Flow], avoided: Container[Pair]) -> list[Flow]:
    """Returns the instances of one service that callers avoid, that fail while the others do better, or
    whose application is down."""
    troubled = [flow for flow in instances if failure_level(flow.figures) or flow[:2] in avoided]
    whole = merge_figures([flow.figures for flow in instances] if troubled else ())
    return [
        flow for flow in troubled if flow[:2] in avoided or does_worse(flow.figures, whole) or _is_down(flow)
    ]


def _is_down(instance: Flow) -> bool:
    """Without a health check, only its sidecar's failed connections show that."""
    figures = instance.figures
    return APP_UNREACHABLE in figures.reasons and figures.errors >= figures.requests
