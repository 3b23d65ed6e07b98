"""Predicts how the switch would handle a request, and gives the reasons. Sans-IO.

It runs the switch's own code (`RouteRule`, `admit_request`, `select`, the balancers) on a snapshot. Random
choices appear as shares. Live load and ejections are not known here.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from weft.identity.spiffe import SpiffeId
from weft.protocol.peers import qualified

from ..config.admission import Admission, Fault, RateLimit
from ..config.snapshot import Snapshot
from ..config.traffic import Instance, Locality, Protocol, Route, Target, Upstream
from ..h2.block import NO_EXTRA, Block, Field, Head
from ..h2.fields import request_head
from ..policy.admit import (
    RefusalKind,
    admit_request,
    clean_head,
    depends_on_path,
    matching_rules,
    untrusted_headers,
)
from ..policy.authorize import Authorizer
from ..policy.balancers import HASHED, balancer_for, hash_policy_of
from ..policy.failover import load_shares
from ..policy.failures import policy_for_method
from ..policy.hashing import caller_key, hash_connection, hash_request, route_hashes
from ..policy.header_edits import HeaderEditor
from ..policy.instance_health import InstanceHealth
from ..policy.match import Matcher
from ..policy.multi_value import OnAmbiguity
from ..policy.peer_checks import checkers_by_target
from ..policy.routing import SPLIT_SALT, RouteRule
from ..policy.selection import select
from ..policy.timeouts import request_timeout
from ..policy.tokens import needs_remote_keys
from ..policy.verdicts import lacking_key_sets

LOOPBACK = "127.0.0.1"  # where the application calls from
_ONLY_HTTP = "its rules accept only HTTP requests; declare the Protocol"


@dataclass(frozen=True, slots=True)
class TriedRoute:
    """A route that was tested. `unmet` is the first condition that the request fails, or ""."""

    name: str
    conditions: tuple[str, ...]
    unmet: str


@dataclass(frozen=True, slots=True)
class InstanceStatus:
    """An instance, and the reason (`out`) why it gets no requests. `out` is empty if it gets them."""

    instance: Instance
    out: str = ""


@dataclass(frozen=True, slots=True)
class TargetStatus:
    """Describes where a target's requests would go.
    `chosen` is the instance that a hash selects, if any. `instead` is the fail-over target in use, if any."""

    target: Target
    instances: tuple[InstanceStatus, ...]
    chosen: str = ""
    instead: str = ""
    # (target id, share of the requests) pairs. Set only while proportional fail-over spreads the load.
    shares: tuple[tuple[str, float], ...] = ()

    @property
    def live_instances(self) -> list[Instance]:
        return [status.instance for status in self.instances if not status.out]


@dataclass(frozen=True, slots=True)
class ExplainedSplit:
    """A split and its share of the requests. The share is 1.0 if the request's hash selects the split."""

    share: float
    by_hash: bool
    target: str
    sent: tuple[Field, ...]  # the head that goes to the peer


@dataclass(frozen=True, slots=True)
class OutboundExplanation:
    """How the caller's sidecar routes a request. `route` is None if none matched (404, UNIMPLEMENTED)."""

    tried: tuple[TriedRoute, ...]
    route: Route | None
    splits: tuple[ExplainedSplit, ...] = ()
    # By target id, including fail-overs and mirrors.
    statuses: Mapping[str, TargetStatus] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class InboundExplanation:
    """The called sidecar's decision. If `refused` is None, only the limits and `faults` still apply."""

    refused: RefusalKind | None
    reason: str
    path: str  # normalised
    limits: tuple[RateLimit, ...] = ()
    faults: tuple[Fault, ...] = ()
    requests_max: int = 0  # the MaxInboundRequests that the request counts towards
    is_unknown: bool = False  # only a sidecar has the keys to check the request's token
    timeout_s: float = 0.0  # the shortest time-out that a delay counts against; 0: none


def build_request(method: str, path: str, headers: Sequence[tuple[str, str]], authority: str) -> Head:
    """Builds a request head. Raises StreamFault if it is malformed."""
    pseudo = ((":method", method), (":scheme", "http"), (":path", path), (":authority", authority))
    fields = [*pseudo, *((name.lower(), value) for name, value in headers)]
    return request_head(tuple((name.encode(), value.encode()) for name, value in fields))


def explain_outbound(
    snapshot: Snapshot, upstream: Upstream, head: Head, visitor: str = ""
) -> OutboundExplanation:
    """Explains how a request to `upstream` would be routed: the routes tried, the splits and the targets.

    At an ingress gateway, `visitor` is the external client's address, for hashing by source.
    """
    source = visitor or caller_key(snapshot.instance_key) + LOOPBACK
    if upstream.protocol is Protocol.TCP:
        split = ExplainedSplit(
            1.0, False, upstream.default_target, ((b":method", b"CONNECT"), (b":authority", head.authority))
        )
        key = hash_connection(hash_policy_of(snapshot.targets[split.target]), source)
        statuses = _target_statuses(snapshot, {split.target: key})
        return OutboundExplanation((), Route("", ()), (split,), statuses)
    tried = []
    for rule in map(RouteRule, upstream.routes):
        lacks = rule.matcher.first_mismatch(head)
        tried.append(TriedRoute(rule.route.name, rule.matcher.conditions, lacks))
        if lacks:
            continue
        if rule.escapes_prefix(head):
            tried[-1] = replace(tried[-1], unmet="rewritten path has no dot segment")
            break
        return _explain_route(snapshot, tuple(tried), rule, head, source)
    return OutboundExplanation(tuple(tried), None)


def _explain_route(
    snapshot: Snapshot, tried: tuple[TriedRoute, ...], rule: RouteRule, head: Head, source: str
) -> OutboundExplanation:
    block = Block(head, NO_EXTRA)
    targets = [split.target for split in rule.splits]
    hashes = route_hashes(
        rule.route.sticky, [hash_policy_of(snapshot.targets[target_id]) for target_id in targets]
    )
    splits = tuple(_explain_splits(rule, head, hash_request(hashes.sticky, block, source, SPLIT_SALT).key))
    policies = dict(zip(targets, hashes.targets, strict=True))
    keys = {split.target: hash_request(policies[split.target], block, source).key for split in splits}
    for mirror in rule.route.mirrors:
        keys.setdefault(mirror.target, None)  # a copy goes to any instance
    retry = rule.route.retry and policy_for_method(rule.route.retry, head.method)
    return OutboundExplanation(
        tried, replace(rule.route, retry=retry), splits, _target_statuses(snapshot, keys)
    )


def _explain_splits(rule: RouteRule, head: Head, key: int | None) -> Iterator[ExplainedSplit]:
    splits = rule.splits if key is None else [rule.splits[rule.split_index(key)]]
    total = sum(split.weight for split in splits)
    fields = rule.rewrite_prefix(head)
    for split in splits:
        sent = HeaderEditor((rule.route.request_headers, split.request_headers)).edit_fields(fields)
        yield ExplainedSplit(split.weight / total, key is not None, split.target, sent)


def explain_peer_checks(
    upstream: Upstream, target: str, fields: Sequence[Field]
) -> InboundExplanation | None:
    """Returns the refusal of the caller's own sidecar, if the request fails a check on its way to a peer."""
    checker = checkers_by_target(upstream.peer_checks).get(target)
    if checker is None:
        return None
    head = request_head(tuple(fields))
    if head.method == b"CONNECT":
        return InboundExplanation(RefusalKind.DENIED, _ONLY_HTTP, "")
    result = checker.refusal(head)
    return (
        InboundExplanation(result.refused, result.reason, result.head.path.decode("latin-1"))
        if result
        else None
    )


# --- targets and instances ---


@dataclass(slots=True)
class _Host:
    """An instance as the load balancers see it in an explanation: without load or failures."""

    key: str
    share: int
    weight: int
    health: InstanceHealth
    locality: Locality
    joined_at: float = float("-inf")
    active: int = 0
    opened: int = 0
    is_full: bool = False
    has_queue: bool = False
    is_app_down: bool = False
    seems_reachable: bool = True


def _target_statuses(snapshot: Snapshot, keys: Mapping[str, int | None]) -> dict[str, TargetStatus]:
    """Returns the status of each target in `keys` and of its fail-over targets, by target id.

    `keys` maps a target id to the request's hash for that target. A request keeps its hash when it fails
    over.
    """
    statuses: dict[str, TargetStatus] = {}
    for target_id, key in keys.items():
        target = snapshot.targets[target_id]
        for name in target.failover:
            statuses.setdefault(name, _target_status(snapshot, snapshot.targets[name], key, ()))
    for target_id, key in keys.items():
        target = snapshot.targets[target_id]
        failovers = [failover_id for failover_id in target.failover if statuses[failover_id].live_instances]
        statuses[target_id] = _target_status(snapshot, target, key, failovers)
        if target.proportional_failover:
            statuses[target_id] = replace(statuses[target_id], shares=_failover_shares(snapshot, target))
    return statuses


def _failover_shares(snapshot: Snapshot, target: Target) -> tuple[tuple[str, float], ...]:
    ids = (target.id, *target.failover)
    spread = zip(
        ids, load_shares([_healthy_fraction(snapshot.targets[target_id]) for target_id in ids]), strict=True
    )
    return tuple((name, share) for name, share in spread if 0 < share < 1)


def may_serve(instance: Instance) -> bool:
    """Whether the explanation counts the instance as usable: it is healthy, or its health is unknown.

    Only a running sidecar can find out whether an instance of unknown health answers.
    """
    return instance.healthy or instance.is_unknown


def _healthy_fraction(target: Target) -> float:
    whole = sum(instance.weight for instance in target.instances)
    return (
        sum(instance.weight for instance in target.instances if may_serve(instance)) / whole if whole else 0.0
    )


def _target_status(
    snapshot: Snapshot, target: Target, key: int | None, failovers: Sequence[str]
) -> TargetStatus:
    hosts = [
        _Host(
            instance.key,
            instance.weight,
            instance.weight,
            InstanceHealth(may_serve(instance)),
            instance.locality,
        )
        for instance in target.instances
    ]
    live = select(hosts, target, snapshot.locality, bool(failovers)).live
    taking = {host.key for host in live}
    instances = tuple(
        InstanceStatus(
            instance, "" if instance.key in taking else _exclusion_reason(instance, snapshot.locality)
        )
        for instance in target.instances
    )
    instead = failovers[0] if failovers and not live else ""
    return TargetStatus(target, instances, _instance_by_hash(target, live, key), instead)


def _exclusion_reason(instance: Instance, here: Locality) -> str:
    if not may_serve(instance):
        return "not healthy"
    where = "zone" if instance.locality.region == here.region else "region"
    return f"nearer instances take the requests: it is in another {where}"


def _instance_by_hash(target: Target, live: list[_Host], key: int | None) -> str:
    if target.balance not in HASHED or not live or key is None:
        return ""
    balancer = balancer_for(target, None, _forbid_random)
    assert balancer is not None
    balancer.rebuild(live)
    return balancer.pick(live, key).key


def _forbid_random() -> float:
    raise AssertionError("hash-based load balancing unexpectedly requested a random number")


# --- the called side ---


def explain_inbound(
    called: Snapshot, caller: SpiffeId, fields: Sequence[Field], wall: float, route: Route | None = None
) -> InboundExplanation:
    """Explains a request's arrival at `called`, by the caller's `route` if that is known.

    Omits faults that have expired by `wall` (Unix seconds).
    """
    inbound = called.inbound
    admission = inbound.admission
    verdict = Authorizer(inbound.rules, inbound.default_allow, admission).decide(caller)
    forwarded = f"By={called.identity};Hash=;URI={caller}".encode()
    head = clean_head(request_head(tuple(fields)), untrusted_headers(admission), forwarded)
    domain = called.peers.get(caller.trust_domain)
    name = qualified(caller.service, domain.peer if domain else "")
    result = admit_request(verdict, head, name, wall, admission.paths, depends_on_path(admission))
    path = result.head.path.decode("latin-1")
    if verdict.allowed and head.method == b"CONNECT" and inbound.parsed_only:
        return InboundExplanation(RefusalKind.DENIED, _ONLY_HTTP, path)
    if result.refused is not None:
        findings = result.request_verdict.findings if result.request_verdict else ()
        is_unknown = result.refused is RefusalKind.UNPROVEN and needs_remote_keys(lacking_key_sets(findings))
        return InboundExplanation(result.refused, result.reason, path, is_unknown=is_unknown)
    faults = matching_rules(_with_matchers(admission.faults, OnAmbiguity.JOINED), result.head, name)
    ahead = tuple(fault for fault in faults if fault.ends_s > wall and fault.ppm)
    limits = limits_for(admission, result.head, name)
    is_tcp = head.method == b"CONNECT" or inbound.app_protocol is Protocol.TCP
    requests_max = 0 if is_tcp else inbound.port_requests_max or inbound.requests_max
    timeouts_s = [inbound.app_policy.request_timeout_s, request_timeout(Block(head, NO_EXTRA))]
    if route:
        timeouts_s += route.timeout_s, route.idle_s, route.retry.per_try_s if route.retry else 0
    timeout_s = 0 if head.method == b"CONNECT" else min(filter(None, timeouts_s), default=0)
    return InboundExplanation(None, result.reason, path, limits, ahead, requests_max, timeout_s=timeout_s)


def limits_for(admission: Admission, head: Head, caller: str) -> tuple[RateLimit, ...]:
    return tuple(matching_rules(_with_matchers(admission.limits, OnAmbiguity.HOLDS), head, caller))


def _with_matchers(rules: Sequence[Any], on_ambiguity: OnAmbiguity) -> list[tuple[Any, Matcher]]:
    return [(rule, Matcher(rule.match, on_ambiguity)) for rule in rules]


def list_conditions(rule: RateLimit | Fault) -> tuple[str, ...]:
    return Matcher(rule.match).conditions
