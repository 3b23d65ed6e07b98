"""Filters a sidecar's measurements by the catalog of the server that receives them.

Any holder of the sidecar's credential can send a false report. So a report counts only for calls that
intentions allow, and for failed calls to a service outside the mesh. If a canary, an experiment or a
watch depends on a report, the server adds the reporting instance, so that the leader can weigh it.
Successful calls that intentions forbid are counted apart, only for display.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from operator import is_
from typing import NamedTuple

from weft.kernel.outcomes import OUTSIDE
from weft.pb.mesh.v1.observe_pb2 import Measurement, Measurements, Pace
from weft.protocol.peers import split_qualified
from weft.protocol.placeholder_names import is_plaintext_caller, origin_of, plaintext_caller
from weft.protocol.ports import without_port

from ..catalog.health import read_service
from ..catalog.imported import decode_instances
from ..catalog.state import WATCH_EVERYTHING, State
from ..catalog.tables.change_watches import RUNNING_WATCHES
from ..catalog.tables.config_entries import CONFIG_ENTRIES, get_config
from ..catalog.tables.experiments import EXPERIMENTS
from ..catalog.tables.imported_services import IMPORTED_SERVICES, ImportedService
from ..catalog.tables.intentions import Intention
from ..catalog.tables.nodes import NODES, watch_node
from ..catalog.tables.services import (
    SERVICES_BY_CONNECT,
    TERMINATING_GATEWAY,
    Service,
    get_instance,
    instance_key,
    sidecars_of,
    split_instance_key,
)
from ..discovery_chain.compile import compile_chain
from ..errors import ImpossibleChain
from ..intentions.match import action_for, policy_tables
from ..mesh.gateways.egress_links import find_egress_link
from ..mesh.permissive import is_permissive
from .graph import routed_service, service_and_subset
from .method_callers import MethodCallers
from .monitored import Monitored, find_monitored
from .report_interval import PERIODS_S, period_s
from .tally import (
    FORBIDDEN_IN,
    FORBIDDEN_OUT,
    INSTANCE,
    QUEUE,
    STATE_KINDS,
    TROUBLE,
    UNREACHABLE,
    Edge,
    Part,
    Tally,
)
from .wire import (
    CALLS_MAX,
    COUNT_MAX,
    NAME_CHARS_MAX,
    Counted,
    Parts,
    check_method_callers,
    parse_method_callers,
    parse_sidecar_calls,
    parse_sidecar_parts,
    parse_sidecar_waits,
)

PAIRS_MAX = 65_536  # the size at which a cache in `CatalogCache` is cleared
GRACE_REPORTS = 2  # after a new deny intention, this many reports may still contain earlier, allowed calls
RECENT_STATES_MAX = 8  # the most versions of the intentions that one denied edge is compared with
FORBIDDEN_MAX = 20  # the most forbidden edges of one report, so that no sidecar crowds out the others
EGRESS = "egress"
OVERFLOW = "other"
NO_SERVICES = frozenset((EGRESS, OVERFLOW, OUTSIDE))
"""Placeholder names for calls that leave or enter the mesh, and for names beyond a sidecar's limit."""
_KINDS_BY_CODE = {state.value: kind for kind, state in STATE_KINDS.items()}


class IntentionDecision(NamedTuple):
    """The intentions' decision about calls from one service to another."""

    action: str  # allow, deny or permissions
    intention: Intention | None  # None if no intention matches, so the default policy decides
    lets_any_in: bool


class Report(NamedTuple):
    """The decoded measurements of one sidecar's report.

    `methods` has inbound calls by caller, with the gRPC method or the path as the route. If a canary or a
    watch judges the service, they are complete and include their reporter. Otherwise they are a sample
    (`MethodCallers`).
    """

    calls: list[tuple[Edge, Tally]]
    parts: list[tuple[Part, Tally]]
    methods: Sequence[tuple[Edge, Tally]] = ()
    unnamed: Sequence[Edge] = ()  # the inbound edges with admitted calls that have no method, such as TCP


class CatalogCache:
    """Caches catalog look-ups for all reporters of a server, until the underlying tables change."""

    def __init__(self, default_allow: bool) -> None:
        self._default_allow = default_allow
        self.watched: dict[Reporter, str] = {}  # connected sidecars of services that an experiment watches
        self.method_callers = MethodCallers()
        self.recent_states: Sequence[State] = ()  # one for each version of the rules in the last `grace_s`
        self._pairs: dict[tuple[str, str], IntentionDecision] = {}
        self._pairs_of: tuple[object, object] = None, None
        self._targets: dict[str, frozenset[str]] = {}
        self._targets_of: object = None
        self._monitored: tuple[tuple[object, ...], Monitored] | None = None
        self._nodes: dict[str, str] = {}  # by address; "" if several nodes share it
        self._nodes_of: object = None

    def decide(self, state: State, source: str, destination: str) -> IntentionDecision:
        tables = policy_tables(state)
        if not all(map(is_, tables, self._pairs_of, strict=False)) or len(self._pairs) >= PAIRS_MAX:
            self._pairs = {}
            self._pairs_of = tables
        pair = source, destination
        ruling = self._pairs.get(pair)
        if ruling is None:
            ruling = self._pairs[pair] = self._decide_anew(state, source, destination)
        return ruling

    def _decide_anew(self, state: State, source: str, destination: str) -> IntentionDecision:
        action, row = action_for(state, source, destination, self._default_allow)
        permits = row is not None and any(permission.action == "allow" for permission in row.permissions)
        return IntentionDecision(action, row, action == "allow" or permits)

    def was_just_allowed(self, source: str, destination: str) -> bool:
        """Whether the intentions allowed such calls so recently that reports may still contain them."""
        if is_plaintext_caller(source) or split_qualified(destination)[1]:
            return False  # our intentions do not decide
        states = self.recent_states[:RECENT_STATES_MAX]
        return any(self._decide_anew(state, source, destination).lets_any_in for state in states)

    def may_call(self, state: State, source: str, destination: str) -> bool:
        if is_plaintext_caller(source):
            return is_permissive(state, destination)
        return self.decide(state, source, destination).lets_any_in

    def with_node_name(self, state: State, edge: Edge) -> Edge:
        """Names a plaintext caller by its node, if exactly one node has its address."""
        address = origin_of(edge.source)
        if not address:
            return edge
        if self._nodes_of is not state[NODES]:
            self._nodes_of = state[NODES]
            self._nodes = {}
            for node in state[NODES].values():
                self._nodes[node.address] = "" if node.address in self._nodes else node.name
        return edge._replace(source=plaintext_caller(self._nodes.get(address) or address))

    def targets(self, state: State, service: str) -> frozenset[str]:
        """The ids of the targets that the service's routes end at."""
        if self._targets_of is not state[CONFIG_ENTRIES] or len(self._targets) >= PAIRS_MAX:
            self._targets = {}
            self._targets_of = state[CONFIG_ENTRIES]
        if service not in self._targets:
            datacenter = state.datacenter
            try:
                ids = frozenset(compile_chain(service, datacenter, partial(get_config, state)).targets)
            except ImpossibleChain:
                ids = frozenset()
            self._targets[service] = ids
        return self._targets[service]

    def monitored(self, state: State) -> Monitored:
        tables = state[CONFIG_ENTRIES], state[EXPERIMENTS], state[RUNNING_WATCHES]
        if self._monitored is None or not all(map(is_, tables, self._monitored[0], strict=False)):
            self._monitored = tables, find_monitored(state)
        return self._monitored[1]


class Reporter:
    """Decodes one sidecar's measurements, and drops those that the catalog and intentions rule out.

    `instance` is the key of the application behind the sidecar.
    """

    def __init__(self, rules: CatalogCache, row: Service) -> None:
        self._rules = rules
        self._row = row
        self.service = row.connects_to or row.name
        self.instance = _app_key(row)
        self._stamp: tuple[object, ...] = ()
        self._target = ""
        self._reports = 0
        self._allowed_in: dict[Edge, int] = {}  # the last report in which each edge was allowed
        self._credits: dict[Edge, Edge | None] = {}
        self._credits_of: tuple[object, ...] = (None,) * 7

    def read(self, state: State, message: Measurements) -> Report:
        """Decodes one sidecar message, and returns its accepted tallies. Raises InvalidMeasurement."""
        forbidden: list[tuple[Part, Tally]] = []
        calls = list(self.accepted_calls(state, message, partial(_take_forbidden, forbidden)))
        parts = [*parse_sidecar_parts(message, self.service), *forbidden]
        methods = message.methods[:]
        named = set(message.grpc_only_callers.split("\n", CALLS_MAX))
        inbound = [pair for pair in calls if pair[0].inbound]
        unnamed = [edge for edge, tally in inbound if edge.source not in named and tally.is_admitted]
        report = Report(calls, parts, list(self._method_calls(state, methods)) if methods else (), unnamed)
        if received := [tally for _, tally in inbound if not _is_refused(tally)]:
            report.parts.append((Part(INSTANCE, self.service, self.instance), Tally.merge(received)))
        for edge, tally in inbound:
            if tally.queued:
                (gauge := Tally()).open = tally.queued
                report.parts.append((Part(QUEUE, self.service, self.instance, edge.source), gauge))
        if message.instances:
            report.parts.extend(self._upstream_failures(state, message, report.calls))
        if message.waits:  # last, so that they crowd no other gauge out of the sample
            report.parts.extend(
                parse_sidecar_waits(message, self.service, partial(self.attribute_edge, state)).items()
            )
        return report

    def _method_calls(self, state: State, methods: Sequence[Measurement]) -> Counted:
        monitored = self._rules.monitored(state)
        target = self._own_target(state, monitored)
        if not target and self.service not in monitored.guarded:
            yield from self._rules.method_callers.read_new(self.service, methods)
            return
        check_method_callers(methods)
        for method in methods:
            for reported, tally in parse_method_callers(method, self.service):
                edge = self._rules.with_node_name(state, reported)
                is_evidence = not edge.source or self._rules.may_call(state, edge.source, self.service)
                yield edge._replace(target=target, reporter=self.instance) if is_evidence else edge, tally

    def _upstream_failures(
        self, state: State, message: Measurements, calls: list[tuple[Edge, Tally]]
    ) -> Parts:
        """Yields the failures and the state of each upstream instance. Adds the ejections to `calls`."""
        edges = {
            allowed_edge.target: allowed_edge for allowed_edge in self._allowed_in if allowed_edge.target
        }
        with_state = set[str]()  # an instance may be in several targets; the first state is the worst
        for trouble in message.instances:
            target = without_port(trouble.target)
            service = service_and_subset(target)[0]
            edge = edges.get(target) or Edge(False, self.service, service, target=target)
            if not service or len(target) > NAME_CHARS_MAX or self.attribute_edge(state, edge) is None:
                continue
            ejected = Tally()
            ejected.ejections = min(trouble.ejections, COUNT_MAX)
            if ejected.ejections and target in edges:
                calls.append((edge, ejected))
            if instance := app_key_for_endpoint(state, service, trouble.instance):
                tally = Tally(min(trouble.failed, COUNT_MAX), min(trouble.failed, COUNT_MAX))
                tally.ejections = ejected.ejections
                tally.open = int(trouble.is_ejected)
                yield Part(TROUBLE, service, instance), tally
                if trouble.is_unreachable and not split_qualified(service)[1]:
                    (gauge := Tally()).open = 1
                    yield Part(UNREACHABLE, self.service, instance), gauge
                kind = _KINDS_BY_CODE.get("ejected" if trouble.is_ejected else trouble.state)
                if kind and instance not in with_state:
                    with_state.add(instance)
                    (gauge := Tally()).open = 1
                    yield Part(kind, service, instance, self.service), gauge

    def accepted_calls(
        self,
        state: State,
        message: Measurements,
        take_forbidden: Callable[[Edge, int], bool] = lambda _edge, _calls: False,
    ) -> Counted:
        """Yields (edge, tally) for the reported calls that the catalog and intentions make plausible.

        Raises InvalidMeasurement.
        """
        self._reports += 1
        monitored = self._rules.monitored(state)
        tables = *policy_tables(state), state[IMPORTED_SERVICES]
        nodes = state[NODES] if is_permissive(state, self.service) else None
        inputs = (
            *tables,
            nodes,
            monitored,
            self._own_target(state, monitored),
            is_placeholder(state, OVERFLOW),
        )
        if len(self._credits) > CALLS_MAX or not all(map(is_, inputs, self._credits_of, strict=False)):
            self._credits = {}
            self._credits_of = inputs
        if len(self._allowed_in) > CALLS_MAX:
            self._allowed_in.clear()
        credit = partial(self._attribute_cached, state)
        leads_nowhere = partial(self._is_unknown_target, state)
        linked = partial(self._is_linked, state) if self._row.kind == TERMINATING_GATEWAY else None
        counted = parse_sidecar_calls(
            message, self.service, credit, self._was_allowed, leads_nowhere, linked, take_forbidden
        )
        if not monitored.guarded:
            return counted
        return ((self._with_reporter(monitored, edge), tally) for edge, tally in counted)

    def _is_linked(self, state: State, service: str) -> bool:
        link = find_egress_link(state, service)
        return link is not None and link.gateway == self.service

    def _with_reporter(self, monitored: Monitored, edge: Edge) -> Edge:
        """Returns the edge with this instance as `reporter`, if a watched config change affects its callee.

        `attribute_edge` does the same for canaries.
        """
        is_guarded = edge.destination in monitored.guarded and edge.target not in monitored.targets
        return edge._replace(reporter=self.instance) if is_guarded else edge

    def _attribute_cached(self, state: State, edge: Edge) -> Edge | None:
        try:
            credited = self._credits[edge]
        except KeyError:
            credited = self._credits[edge] = self.attribute_edge(state, edge)
        if credited is not None:
            self._allowed_in[edge] = self._reports
        return credited

    def _was_allowed(self, edge: Edge) -> bool:
        if edge in self._allowed_in and self._reports - self._allowed_in[edge] <= GRACE_REPORTS:
            return True
        return self._rules.was_just_allowed(edge.source, _called_service(edge))  # it was quiet until then

    def _is_unknown_target(self, state: State, edge: Edge) -> bool:
        """Whether the calls go to a service that is not in the mesh, such as a misspelt name.

        Always False for a canary's service, so that a denied caller cannot influence the canary. If
        intentions deny calls to `edge.destination`, then `edge.target` must be a real target of its routes.
        """
        named = edge.destination
        reached = routed_service(edge)
        if edge.inbound or is_in_mesh(state, reached) or reached in self._rules.monitored(state).versions:
            return False
        if not is_in_mesh(state, named) or self._rules.may_call(state, edge.source, named):
            return True
        return edge.target in self._rules.targets(state, named)

    def period_s(self, state: State) -> int:
        """Returns this sidecar's report interval: one second if a decision depends on its data."""
        monitored = self._rules.monitored(state)
        called = map(routed_service, self._allowed_in)
        calls_one = monitored.fast_reporting and any(
            service in monitored.fast_reporting for service in called
        )
        if calls_one or self.service in monitored.fast_reporting or self.service in monitored.watched:
            return PERIODS_S[0]
        return period_s(state)

    def may_be_evidence(self, state: State) -> bool:
        """Whether a canary, a watch or a stop condition may read this sidecar's reports.

        It goes by the intentions, because the sidecar may not have reported its calls yet. A watch also reads
        the calls that they deny.
        """
        monitored = self._rules.monitored(state)
        return bool(monitored.guarded) or any(
            service == self.service or self._rules.may_call(state, self.service, service)
            for service in (*monitored.versions, *monitored.watched)
        )

    def wanted_paths(self, state: State) -> Pace.Paths.ValueType:
        monitored = self._rules.monitored(state)
        is_judged = self.service in monitored.versions or self.service in monitored.guarded
        return Pace.PATHS_ALWAYS if is_judged else Pace.PATHS_AFTER_TROUBLE

    def mark_connected(self, state: State) -> None:
        """Marks the sidecar as connected. Missing reports then mean "no calls" rather than "no data"."""
        self.mark_disconnected()
        if self.service in self._rules.monitored(state).watched:
            self._rules.watched[self] = self.service

    def mark_disconnected(self) -> None:
        self._rules.watched.pop(self, None)

    def attribute_edge(self, state: State, edge: Edge) -> Edge | None:
        """Returns the edge under which the calls are counted, or None if they are not allowed."""
        monitored = self._rules.monitored(state)
        if edge.inbound:
            if is_plaintext_caller(edge.source):
                edge = self._rules.with_node_name(state, edge)
            elif is_placeholder(state, edge.source):
                return edge
            if not self._rules.may_call(state, edge.source, edge.destination):
                return None
            target = self._own_target(state, monitored)
            if target or self.service in monitored.watched:
                return edge._replace(target=target, reporter=self.instance)
            return edge
        if not edge.target and edge.destination in NO_SERVICES:
            return edge
        reached = routed_service(edge)
        name, peer = split_qualified(reached)
        if peer:  # the peer's intentions decide, and we do not know them
            return edge if (peer, name) in state[IMPORTED_SERVICES] else None
        if not self._rules.may_call(state, edge.source, reached):
            return None
        if edge.target not in monitored.targets or edge.target == self._own_target(state, monitored):
            return edge  # no reporter: a canary version's calls to itself do not count as evidence
        return edge._replace(reporter=self.instance)

    def _own_target(self, state: State, monitored: Monitored) -> str:
        """Returns the target id of the canary version that this instance belongs to, or ""."""
        versions = monitored.versions.get(self.service)
        if versions is None:
            return ""
        node = watch_node(self._row.node)
        stamp = monitored, state.index_of(node), state.index_of(WATCH_EVERYTHING)
        if stamp != self._stamp:
            row = next(sidecars_of(state, self._row), self._row)  # the endpoint that callers connect to
            entry = read_service(state, row.node, row.id).rows
            targets = (version.target for version in versions if entry and version.matches(state, entry))
            self._target = next(targets, "")
            self._stamp = stamp
        return self._target


def grace_s(state: State) -> int:
    """For how long after a deny a sidecar's reports may contain earlier calls. The deny travels too."""
    return (GRACE_REPORTS + 1) * period_s(state)


def _called_service(edge: Edge) -> str:
    return edge.destination if edge.inbound else routed_service(edge)


def _take_forbidden(parts: list[tuple[Part, Tally]], edge: Edge, calls: int) -> bool:
    """Adds successful calls that intentions forbid to `parts`. Returns False if it leaves them out."""
    service = _called_service(edge)
    if len(parts) >= FORBIDDEN_MAX or split_qualified(service)[1]:  # a peer's own intentions decide
        return False
    parts.append((Part(FORBIDDEN_IN if edge.inbound else FORBIDDEN_OUT, service, edge.source), Tally(calls)))
    return True


def _is_refused(tally: Tally) -> bool:
    """Whether all calls were refused. They never reached the instance, so must not dilute its error rate."""
    return 0 < tally.ended == tally.refused and not tally.open


def is_placeholder(state: State, name: str) -> bool:
    """Whether a reported name is a placeholder, such as "other", and not the name of a service.

    "other" counts as a service if the mesh has one of that name.
    """
    if is_plaintext_caller(name):
        return True
    return name in NO_SERVICES and not (name == OVERFLOW and is_in_mesh(state, name))


def is_in_mesh(state: State, service: str) -> bool:
    """Whether the service has a sidecar or a native instance here, or a peer exports it."""
    name, peer = split_qualified(service)
    if peer:
        return (peer, name) in state[IMPORTED_SERVICES]
    return any(True for _ in state[SERVICES_BY_CONNECT].prefix((name,)))


def app_key_for_endpoint(state: State, service: str, endpoint: str) -> str:
    """Returns the instance key of the application behind a mesh endpoint, or "" for an unknown endpoint."""
    name, peer = split_qualified(service)
    if peer:
        row = state[IMPORTED_SERVICES].get((peer, name))
        return _imported_applications(row).get(split_instance_key(endpoint)[1:], "") if row else ""
    instance = get_instance(state, endpoint)
    return _app_key(instance) if instance and instance.connects_to == service else ""


@lru_cache(maxsize=64)
def _imported_applications(row: ImportedService) -> dict[tuple[str, ...], str]:
    """Maps each endpoint's (node, id) to the instance key of its application."""
    endpoints = (instance.service for instance in decode_instances(row) if instance.service.connects_to)
    return {(endpoint.node, endpoint.id): _app_key(endpoint) for endpoint in endpoints}


def _app_key(row: Service) -> str:
    datacenter, node, _ = split_instance_key(row.instance_key)
    behind = row.proxy.destination_service_id if row.proxy else ""
    return instance_key(datacenter, node, behind) if behind else row.instance_key
