"""Finds the measured calls that a planned config change affects, and those that it would deny."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import cache, partial
from typing import NamedTuple

from weft.kernel.steps import Steps
from weft.protocol.peers import split_qualified
from weft.protocol.placeholder_names import is_plaintext_caller

from ..catalog.state import State
from ..catalog.tables.intentions import WILDCARD
from ..catalog.tables.seen_calls import SEEN_CALLS, SEEN_PLAINTEXT, SeenCall
from ..config_entries.service_defaults import ServiceDefaults
from ..config_entries.service_intentions import INTENTION_KINDS
from ..discovery_chain.chain import EntryKey
from ..intentions.match import action_for
from ..measurements.flows import Flow, Pair, Traffic
from ..measurements.history import Totals
from ..measurements.preview import Effect, predict_effects
from ..measurements.reporter import is_in_mesh, is_placeholder
from ..measurements.verdict import intentions_apply
from ..mesh.dead_ends import reachable_targets
from ..mesh.exports import is_exported
from ..mesh.permissive import is_permissive
from .plan import Plan
from .scope import Scope, chain_of, compute_scope


class Impact(NamedTuple):
    """The measured traffic that a planned config change affects, and the calls that it allows or denies.

    `flows` are the affected caller-service pairs, the busiest first. `effects` name the service whose sidecar
    decides.
    """

    scope: Scope
    flows: list[Flow]
    effects: list[Effect]
    rare: list[SeenCall]  # calls of the last month that the plan would deny, but that the last hour lacks
    denied: list[Effect]  # those of `effects` whose intention or default turns to deny


def assess_impact(
    plan: Plan, hour: Traffic, open_calls: Mapping[Pair, int], default_allow: bool
) -> Steps[Impact]:
    scope = yield from compute_scope(plan, default_allow)
    # A native application asks for its intentions itself, and a service may be between two runs.
    ruled = {edit.name for edit in plan.edits if edit.kind in INTENTION_KINDS}
    called = {flow.destination for flow in hour.flows}
    unproxied = {service for service in called - scope.proxied if not is_placeholder(plan.before, service)}
    scope.called |= unproxied if WILDCARD in ruled else unproxied & ruled
    flows = [flow for flow in hour.flows if scope.affects_edge(flow.source, flow.destination)]
    flows.sort(key=lambda flow: (-flow.figures.requests, -flow.figures.open))
    totals: Totals = {}
    rerouted = Counter[Pair]()
    backing = [cache(partial(backing_services, state)) for state in (plan.before, plan.after)]
    for flow in flows:
        old, new = (services_of(flow.destination) for services_of in backing)
        for service, requests, denied in flow.arrivals:
            if service in new or service not in old or not flow.by_caller:
                had = totals.get((flow.source, service), (0, 0))
                totals[flow.source, service] = had[0] + requests, had[1] + denied
        for service in _denying_services(plan.after, flow, new - old, default_allow):
            rerouted[flow.source, service] += flow.figures.requests - flow.figures.refused
        yield
    found = yield from predict_effects(plan.before, plan.after, totals, open_calls, default_allow)
    intention = partial(_effective_intention, default_allow=default_allow)
    changed = [effect for effect in found if intention(plan.before, effect) != intention(plan.after, effect)]
    known = {effect[:2] for effect in changed}
    denied_now = [effect for effect in changed if effect.action == "deny"]
    changed += (Effect(*pair, calls, "deny", 0) for pair, calls in (+rerouted).items() if pair not in known)
    changed = _with_closed_entrances(plan, flows, changed, open_calls)
    called = scope.called | scope.called_by_peers | ruled
    of_hour = {effect[:2] for effect in changed}
    rare = yield from _rare_denied_calls(plan, called, of_hour, default_allow)
    cut = cut_plaintext_calls(plan.before, plan.after, (edit.key for edit in plan.edits))
    rare += (row for row in cut if (row.source, row.destination) not in of_hour)
    return Impact(scope, flows, changed, rare, denied_now)


def _with_closed_entrances(
    plan: Plan, flows: list[Flow], effects: list[Effect], open_calls: Mapping[Pair, int]
) -> list[Effect]:
    """Returns `effects`, preceded by a denial for each flow whose export or permissive mode ends.

    The denial replaces any other effect on that pair, because no intention can allow such calls.
    """
    ended = {}
    for flow in flows:
        pair = flow.source, flow.destination
        calls = flow.figures.requests - flow.figures.refused
        cut = open_calls.get(pair, 0)
        if (calls or cut) and (_loses_export(plan, *pair) or loses_plaintext(plan, *pair)):
            ended[pair] = Effect(*pair, calls, "deny", cut)
    return [*ended.values(), *(effect for effect in effects if effect[:2] not in ended)]


def _loses_export(plan: Plan, source: str, service: str) -> bool:
    peer = split_qualified(source)[1]
    return (
        bool(peer) and is_exported(plan.before, peer, service) and not is_exported(plan.after, peer, service)
    )


def loses_plaintext(plan: Plan, source: str, service: str) -> bool:
    return is_plaintext_caller(source) and _is_closed(plan.before, plan.after, service)


def cut_plaintext_calls(before: State, after: State, keys: Iterable[EntryKey]) -> Iterator[SeenCall]:
    """Yields the remembered plaintext calls to the services that a write of these entries closes."""
    for kind, service in keys:
        if kind == ServiceDefaults.KIND and _is_closed(before, after, service):
            yield from before[SEEN_PLAINTEXT].prefix((service,))


def _is_closed(before: State, after: State, service: str) -> bool:
    return is_permissive(before, service) and not is_permissive(after, service)


def _rare_denied_calls(
    plan: Plan, called: set[str], known: set[Pair], default_allow: bool
) -> Steps[list[SeenCall]]:
    rare = []
    rows = plan.before[SEEN_CALLS]
    touched = (row for service in sorted(called) for row in rows.prefix((service,)))
    candidates = rows.values() if WILDCARD in called else touched
    for row in candidates:
        pair = row.source, row.destination
        was, now = (action_for(state, *pair, default_allow)[0] for state in (plan.before, plan.after))
        if was != "deny" and (now == "deny" or _loses_export(plan, *pair)) and pair not in known:
            rare.append(row)
        yield
    return rare


def _effective_intention(state: State, effect: Effect, default_allow: bool) -> tuple[str, bytes]:
    action, row = action_for(state, effect.source, effect.destination, default_allow)
    return action, row.permissions_json if row else b""


def _denying_services(state: State, flow: Flow, services: set[str], default_allow: bool) -> Iterator[str]:
    for service in sorted(services):
        decides = intentions_apply(state, flow.source, service) and is_in_mesh(state, service)
        if decides and action_for(state, flow.source, service, default_allow)[0] == "deny":
            yield service


def backing_services(state: State, service: str) -> set[str]:
    """This cluster's services that answer calls to `service`, without mirrors and fail-overs."""
    chain = chain_of(state, service)
    needed = reachable_targets(chain, dict.fromkeys(chain.targets, True))
    return {
        target.leg.service for key, target in chain.targets.items() if needed.get(key) and not target.leg.peer
    }
