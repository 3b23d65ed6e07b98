"""Warns of entries that are valid but probably wrong."""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from weft.answers import config as answers
from weft.kernel.durations import format_duration
from weft.kernel.steps import Steps
from weft.pb.mesh.v1.mesh_pb2 import Resource
from weft.protocol.data_planes import Gap, Plane

from ..catalog.state import State
from ..catalog.tables.changes import Revision
from ..catalog.tables.config_entries import get_config
from ..catalog.tables.intentions import INTENTIONS, WILDCARD
from ..catalog.tables.seen_calls import SEEN_CALLS
from ..catalog.tables.services import SERVICES_BY_CONNECT, SERVICES_BY_NAME
from ..config_entries.canary import ServiceCanary
from ..config_entries.entry import Entry
from ..config_entries.inbound import FaultRule, RateLimitRule
from ..config_entries.matching import InboundMatch, JwtRequirement
from ..config_entries.routing import RouteDestination, ServiceResolver, ServiceSplitter
from ..config_entries.schema import walk_objects
from ..config_entries.service_defaults import ServiceDefaults
from ..config_entries.service_intentions import INTENTION_KINDS, ServiceIntentions
from ..config_entries.shadows import find_shadowed_rules
from ..discovery_chain.chain import EntryKey
from ..discovery_chain.compile import TCP, declared_protocol
from ..discovery_chain.validate import ROUTING
from ..measurements.flows import Flow, Traffic, merge_figures
from ..mesh.dead_ends import DeadEnd, RouteCheck
from ..mesh.gateways.ingress_status import conditions
from .effects import changed_effects
from .ignored import ignored_settings
from .plan import Plan
from .scope import Scope

type FindGaps = Callable[[Mapping[str, Resource], Plane, int], tuple[Gap, ...]]
"""Returns what a data plane does not carry out of a proxy's resources, at a time in Unix milliseconds."""


class PlanWarning(NamedTuple):
    key: EntryKey
    field: str
    text: str

    @property
    def document(self) -> answers.Finding:
        text = f"{self.field}: {self.text}" if self.field else self.text
        return {"Kind": self.key[0], "Name": self.key[1], "Field": self.field, "Text": text}


def offline_warnings(plan: Plan) -> Steps[list[PlanWarning]]:
    hazards = []
    for revision in plan.edits:
        entry = plan.writes[revision.key].entry
        if entry:
            for path, text in find_shadowed_rules(entry):
                if text:
                    hazards.append(PlanWarning(revision.key, path, text))
                yield
        yield
    return hazards


def live_warnings(plan: Plan, minute: Traffic, may_read: Callable[[str], bool]) -> Steps[list[PlanWarning]]:
    hazards: list[PlanWarning] = []
    calls_to = defaultdict[str, list[Flow]](list)
    span_s = minute.span_s
    for flow in minute.flows:
        calls_to[flow.destination].append(flow)
    for revision in plan.revisions:
        entry = plan.writes[revision.key].entry
        findings = list(_check_catalog(plan, revision))
        is_of_service = revision.kind.startswith("service-")
        if entry and is_of_service and may_read(revision.name) and (flows := calls_to.get(revision.name)):
            old = plan.old_entry(revision.key)
            known = {text for _, text in _check_traffic(plan.before, old, flows, span_s)} if old else set()
            current = _check_traffic(plan.after, entry, flows, span_s)
            findings += (new for new in current if new[1] not in known)
        if isinstance(entry, ServiceIntentions):
            findings += _check_sources(plan, entry, may_read)
        if revision.before != revision.after:
            findings += ignored_settings(plan.after, entry, may_read) if entry else ()
            findings += changed_effects(
                get_config(plan.before, *revision.key), get_config(plan.after, *revision.key)
            )
        hazards += (PlanWarning(revision.key, *finding) for finding in findings)
        yield
    return hazards


def _check_catalog(plan: Plan, revision: Revision) -> Iterator[tuple[str, str]]:
    state = plan.after
    entry = plan.writes[revision.key].entry
    if revision.before == revision.after:
        return
    canary = (
        get_config(state, ServiceCanary.KIND, revision.name)
        if revision.kind == ServiceSplitter.KIND
        else None
    )
    if isinstance(canary, ServiceCanary) and canary.is_active and not canary.version:
        yield "", "a canary controls this splitter, and the change ends that canary"
    is_of_service = revision.kind.startswith("service-") or revision.kind in INTENTION_KINDS
    if is_of_service and not revision.before and not _is_known_service(state, revision.name):
        yield "Name", f"no service {revision.name} is registered"
    if entry:
        for condition in conditions(state, entry):
            if condition["Message"]:
                yield "", str(condition["Message"])


def _check_sources(
    plan: Plan, entry: ServiceIntentions, may_read: Callable[[str], bool]
) -> Iterator[tuple[str, str]]:
    state = plan.after
    is_tcp = declared_protocol(entry.name, partial(get_config, state)) == TCP
    for at, source in enumerate(entry.sources):
        pair = entry.name, source.key
        is_new = pair not in plan.before[INTENTIONS] and pair not in plan.before[SEEN_CALLS]
        if (
            is_new
            and source.key == source.name
            and may_read(source.name)
            and not _is_known_service(state, source.name)
        ):
            yield f"Sources[{at}].Name", f"no service {source.name} is registered"
        if source.permissions and is_tcp and not any(permission.port for permission in source.permissions):
            yield f"Sources[{at}].Permissions", "would deny every call, because the service's protocol is tcp"


def _is_known_service(state: State, service: str) -> bool:
    has_rows = any(state[table].has_prefix((service,)) for table in (SERVICES_BY_NAME, SERVICES_BY_CONNECT))
    return service == WILDCARD or has_rows or any(get_config(state, kind, service) for kind in ROUTING)


def _check_traffic(
    state: State, entry: Entry, flows: Sequence[Flow], span_s: float
) -> Iterator[tuple[str, str]]:
    figures = merge_figures([flow.figures for flow in flows])
    for path, part in walk_objects(entry):
        for name, limit_ms in _timeouts_ms(part).items():
            if 0 < limit_ms * 1000 < figures.p99_us:
                limit, p50, p99 = map(_format_latency, (limit_ms * 1000, figures.p50_us, figures.p99_us))
                text = f"{limit} is less than recent calls took (p50 {p50}, p99 {p99})"
                yield f"{path}.{name}".lstrip("."), text
        if (
            isinstance(part, RateLimitRule)
            and (rate := _rate_per_instance(state, part, flows, span_s)) > part.requests_per_second
        ):
            text = f"{part.requests_per_second:g} is less than the {rate:,.1f} calls a second of an instance"
            yield f"{path}.RequestsPerSecond", text
        if isinstance(part, FaultRule) and part.ends_unix_ms > state.time_ms:
            yield path, f"injects faults into {part.percent:g} % of the matching calls until {part.ends_at}"
        if isinstance(part, JwtRequirement):
            names = " or ".join(provider.name for provider in part.providers)
            yield path, f"rejects calls without a JWT from {names}; the plan cannot tell which calls have one"


def _timeouts_ms(part: object) -> Mapping[str, int]:
    match part:
        case RouteDestination():
            return {"RequestTimeout": part.request_timeout_ms, "PerTryTimeout": part.per_try_timeout_ms}
        case ServiceResolver():
            return {"RequestTimeout": part.request_timeout_ms}
        case ServiceDefaults():
            return {"LocalRequestTimeoutMs": part.local_request_timeout_ms}
    return {}


def _rate_per_instance(state: State, rule: RateLimitRule, flows: Sequence[Flow], span_s: float) -> float:
    """The calls per second and instance that the rule counts, or 0 if that depends on the requests."""
    match = rule.match or InboundMatch()
    counts = [flow.figures.requests for flow in flows if flow.source in (match.sources or (flow.source,))]
    if match.http or match.grpc or not counts:
        return 0.0
    instances = len(list(state[SERVICES_BY_CONNECT].prefix((flows[0].destination,))))
    return (max(counts) if rule.per_caller else sum(counts)) / max(1.0, span_s) / max(1, instances)


def _format_latency(microseconds: int) -> str:
    return format_duration(round(microseconds / 1e6, 4 if microseconds < 10_000 else 3))


def new_dead_ends(plan: Plan, scope: Scope, default_allow: bool) -> Steps[list[DeadEnd]]:
    before = RouteCheck(plan.before, default_allow)
    yield
    after = RouteCheck(plan.after, default_allow)
    ends = list[DeadEnd]()
    routed = set(before.services())
    still_routed = set(after.services())
    asked = {name for edit in plan.edits for name in (edit.name, *after.services(*edit.key))}
    asked |= scope.called | scope.rerouted | {destination for _, destination in scope.edges}
    for service in sorted(routed | still_routed):
        if service not in routed or service in asked or WILDCARD in asked:
            found = [
                dead_end
                for dead_end in after.find_dead_ends(service)
                if dead_end.callers or service in still_routed
            ]
            known = set(before.find_dead_ends(service)) if found and service in routed else set()
            ends += (dead_end for dead_end in found if dead_end not in known)
            yield
    return ends


def new_unsupported_settings(
    states: tuple[State, State],
    view: Callable[[State], Mapping[str, Resource]],
    plane: Plane,
    find_gaps: FindGaps,
) -> Steps[list[str]]:
    """Returns the new settings that a data plane does not carry out. `view` compiles one proxy."""
    old, new = yield from gaps_in(states, view, plane, find_gaps)
    return [str(gap) for gap in new if gap not in old]


def gaps_in(
    states: tuple[State, State],
    view: Callable[[State], Mapping[str, Resource]],
    plane: Plane,
    find_gaps: FindGaps,
) -> Steps[list[tuple[Gap, ...]]]:
    gaps = []
    for state in states:
        resources = view(state)
        yield
        gaps.append(find_gaps(resources, plane, state.time_ms))
        yield
    return gaps
