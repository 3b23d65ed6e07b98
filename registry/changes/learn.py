"""Derives intentions from the calls that the mesh has seen."""

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field, replace

from weft.kernel.steps import Steps

from ..catalog.state import State
from ..catalog.tables.config_entries import CONFIG_ENTRIES, routing_entries
from ..catalog.tables.intentions import INTENTIONS, WILDCARD, Intention
from ..catalog.tables.seen_calls import SEEN_CALLS, SeenCall
from ..catalog.tables.services import SERVICES_BY_CONNECT
from ..config_entries.entry import Entry
from ..config_entries.kinds import ENTRY_BYTES_MAX, encode_entry
from ..config_entries.service_intentions import DefaultIntention, ServiceIntentions, SourceIntention
from ..discovery_chain.chain import ResolverNode
from ..intentions.entry import read_entry
from ..intentions.match import action_for
from ..measurements.flows import Pair
from ..measurements.preview import Change, apply_change
from ..mesh.guards import all_authorizers, defaults_of
from .methods.permissions import Grant, learn_grants
from .methods.record import find_stand_ins
from .scope import chain_of


@dataclass(slots=True)
class LearnedIntentions:
    entries: list[Entry] = field(default_factory=list)  # admit `needed`, and deny by default
    needed: list[SeenCall] = field(default_factory=list)  # calls that only the default lets pass
    failovers: list[Pair] = field(default_factory=list)  # the same for calls that a fail-over would make
    unused: list[Intention] = field(default_factory=list)  # they admit calls, but no such call was seen
    wide: list[Intention] = field(default_factory=list)  # they admit any caller, whatever the default
    unseen: list[Pair] = field(default_factory=list)  # declared upstreams that `entries` would deny
    grants: dict[Pair, Grant] = field(default_factory=dict)  # see `limit_to_methods`


def learn(state: State, service: str, default_allow: bool) -> Steps[LearnedIntentions]:
    """Proposes intentions that allow the observed callers of `service` (of all for "*"), and deny the rest.

    It adds one intention for each pair that needs one. A wildcard would need fewer, but would admit callers
    that were never seen.
    """
    lesson = LearnedIntentions()
    used = set[Pair]()
    callers = defaultdict[str, list[str]](list)
    for pair, seen in (yield from _observed_calls(state, service)).items():
        action, row = action_for(state, *pair, default_allow)
        if row:
            used.add((row.source, row.destination))
        if action == "allow" and _is_default(row):
            callers[pair[1]].append(pair[0])
            if seen:
                lesson.needed.append(seen)
            else:
                lesson.failovers.append(pair)
        yield
    for destination, sources in callers.items():
        lesson.entries.append(_allow_sources(state, destination, sources))
        yield
    others = state[CONFIG_ENTRIES].prefix((DefaultIntention.KIND,)) if service == WILDCARD else ()
    for name in sorted({service, *(entry.name for entry in others)}):
        lesson.entries.append(DefaultIntention(kind=DefaultIntention.KIND, name=name, action="deny"))
    for row in state[INTENTIONS].values():
        is_asked = service in (WILDCARD, row.destination)
        admits = row.allow or any(permission.action == "allow" for permission in row.permissions)
        is_unused = is_asked and admits and (row.source, row.destination) not in used
        if is_unused and not _narrows_wider_allow(state, row):
            lesson.unused.append(row)
        if row.allow and row.source == WILDCARD and (is_asked or row.destination == WILDCARD):
            lesson.wide.append(row)
        yield
    upstreams = yield from _unused_upstreams(state, service, default_allow)
    lesson.unseen = sorted(upstreams - {*lesson.failovers})
    return lesson


def limit_to_methods(
    state: State, service: str, lesson: LearnedIntentions, unreported: Collection[str]
) -> Steps[None]:
    """Narrows the learned intentions in `lesson`, so that each caller may call only the methods it has used.

    It covers the callers that could call every method, by a learned or by a stored intention. `lesson.grants`
    gets each caller's methods, or the reason why it cannot be limited. `unreported` are the services with a
    proxy that reports no methods.
    """
    added = {*lesson.failovers, *((call.source, call.destination) for call in lesson.needed)}
    callers = defaultdict[str, list[str]](list)
    for pair in (yield from _observed_calls(state, service)):
        _, row = action_for(state, *pair, False)
        if pair in added or (row and row.allow and (row.source, row.destination) == pair):
            callers[pair[1]].append(pair[0])
        elif row and row.allow:
            lesson.grants[pair] = Grant(obstacle=f"the intention {row.source} => {row.destination} allows it")
        yield
    stand_ins = yield from find_stand_ins(state)
    entries = {
        intentions.name: intentions
        for intentions in lesson.entries
        if isinstance(intentions, ServiceIntentions)
    }
    for name, sources in callers.items():
        grants = yield from learn_grants(state, name, sources, stand_ins.get(name, set()), unreported)
        if limited := {source: grant for source, grant in grants.items() if grant.methods}:
            entry = _with_permissions(entries.get(name) or _allow_sources(state, name, []), limited)
            if len(encode_entry(entry)) <= ENTRY_BYTES_MAX:
                entries[name] = entry
            else:
                grants |= dict.fromkeys(limited, Grant(obstacle="the permissions do not fit into one entry"))
        lesson.grants |= {(source, name): grant for source, grant in grants.items()}
    lesson.entries = [
        *entries.values(),
        *(default for default in lesson.entries if isinstance(default, DefaultIntention)),
    ]


def _with_permissions(entry: ServiceIntentions, grants: dict[str, Grant]) -> ServiceIntentions:
    sources = (
        replace(source, action="", permissions=grants[source.key].permissions)
        if source.key in grants
        else source
        for source in entry.sources
    )
    return replace(entry, sources=tuple(sources))


def _observed_calls(state: State, service: str) -> Steps[dict[Pair, SeenCall | None]]:
    """Maps each (caller, service) pair that calls `service` to the record of its observed calls.

    A pair that only a fail-over would add maps to None.
    """
    spares = defaultdict[str, set[str]](set)
    for name in {entry.name for entry in routing_entries(state)}:
        chain = chain_of(state, name)
        for node in chain.nodes.values():
            if isinstance(node, ResolverNode):
                legs = (chain.targets[target_id].leg for target_id in node.failover)
                spares[node.leg.service].update(leg.service for leg in legs if not leg.peer)
        yield
    calls: dict[Pair, SeenCall | None] = {}
    for seen in state[SEEN_CALLS].values():
        pairs = [(seen.source, seen.destination)]
        for spare in sorted(spares.get(seen.destination, ())):
            pairs.append((seen.source, spare))
            pairs += (
                (spare, authorizer.service) for authorizer in all_authorizers(defaults_of(state, spare))
            )
        calls |= {pair: state[SEEN_CALLS].get(pair[::-1]) for pair in pairs if service in (WILDCARD, pair[1])}
        yield
    return calls


def _narrows_wider_allow(state: State, row: Intention) -> bool:
    if not row.permissions_json:
        return False
    without = apply_change(state, Change(row.source, row.destination, "delete"))
    action, wider = action_for(without, row.source, row.destination, False)
    return wider is not None and action != "deny"


def _is_default(row: Intention | None) -> bool:
    """Whether the deciding intention `row` is only a default: None, or `* => *`.

    `* => *` is the usual way to write a default in Consul. Neither admits a peer's service.
    """
    return row is None or row.source == row.destination == WILDCARD


def _allow_sources(state: State, destination: str, sources: list[str]) -> ServiceIntentions:
    stored = read_entry(state, destination).rows
    entry = stored.entry if stored else ServiceIntentions(kind=ServiceIntentions.KIND, name=destination)
    added = (SourceIntention(name=source, action="allow") for source in sources)
    return replace(entry, sources=(*entry.sources, *added))


def _unused_upstreams(state: State, service: str, default_allow: bool) -> Steps[set[Pair]]:
    declared = set[Pair]()
    unseen = set[Pair]()
    for row in state[SERVICES_BY_CONNECT].values():
        upstreams = row.proxy.upstreams if row.proxy else ()
        declared.update((row.connects_to, upstream.destination) for upstream in upstreams)
        yield
    for source, upstream in declared:
        for callee in chain_of(state, upstream).services:
            if service in (WILDCARD, callee) and (callee, source) not in state[SEEN_CALLS]:
                action, deciding = action_for(state, source, callee, default_allow)
                if action == "allow" and _is_default(deciding):
                    unseen.add((source, callee))
        yield
    return unseen
