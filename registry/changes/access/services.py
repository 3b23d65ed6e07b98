"""What a change does to the guards at the services' own proxies. Yielding None lets other work run."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import chain

from weft.guards.kinds import Denial, has_denial, missing_guards, port_guards
from weft.kernel.ports import with_port

from ...catalog.state import State
from ...catalog.tables.config_entries import CONFIG_ENTRIES, routing_entries
from ...catalog.tables.intentions import INTENTION_DEFAULTS, INTENTIONS, WILDCARD, Intention
from ...config_entries.affects import Guards
from ...config_entries.service_intentions import DefaultIntention, ServiceIntentions
from ...discovery_chain.validate import ROUTING, affected_services
from ...intentions.groups import expand_groups
from ...intentions.match import check
from ...mesh.access import NOT_EXPORTED, guarded_ports, guards_between, peer_targets
from ...mesh.exports import consumers, sameness_groups
from ...mesh.inbound import port_rules
from .finding import Finding, Guarding, Level, States, describe_lost_guard, diff_guards


def diff_services(states: States, guarding: Guarding, default_allow: bool) -> Iterator[Finding | None]:
    for name in dict.fromkeys(name for _, name in guarding[Guards.PORT]):
        yield from _diff_ports(states, name)
        yield None
    for service, sources in _affected_callers(states, guarding).items():
        peers = [peer_targets(it, service) for it in states]
        for caller in sorted(sources if sources is not None else _callers(states, service)):
            yield from _diff_caller(states, caller, service, peers, default_allow)
            yield None


def _affected_callers(states: States, guarding: Guarding) -> dict[str, set[str] | None]:
    """The services whose intentions may decide otherwise, with the callers concerned, or None for all."""
    if guarding[Guards.EXPORT]:
        return dict.fromkeys(_configured_services(states))
    rerouted = affected_services(guarding[Guards.ROUTE], routing_entries(states[1]))
    concerned: dict[str, set[str] | None] = dict.fromkeys(rerouted)
    changed = _changed_intentions(states)
    for kind, name in guarding[Guards.CALLER]:
        sources = _changed_sources(states, name, changed[name]) if kind == ServiceIntentions.KIND else None
        for service in (
            _configured_services(states, with_intentions=sources is None) if name == WILDCARD else [name]
        ):
            concerned[service] = None if service in concerned else sources
    return concerned


def _changed_intentions(states: States) -> dict[str, list[Intention]]:
    """The old and the new rows, by destination."""
    old, new = (it[INTENTIONS] for it in states)
    changed = defaultdict(list)
    for key in old.changed_keys(new):
        for row in filter(None, (old.get(key), new.get(key))):
            changed[row.destination].append(row)
    return changed


def _changed_sources(states: States, name: str, rows: list[Intention]) -> set[str] | None:
    was, now = (it[INTENTION_DEFAULTS].get((name,)) for it in states)
    is_wide = was != now or any(it.source_name == WILDCARD or it.source_group for it in rows)
    return None if is_wide else {it.source for it in rows}


def _configured_services(states: States, *, with_intentions: bool = True) -> list[str]:
    """Each service that an entry treats in its own way, and `*` for the others. A service's own intentions
    can only hide a source of `*`, so they matter little when just those sources change."""
    names = {WILDCARD}
    for state in states:
        names.update(consumers(state))
        names.update(it.destination for it in state[INTENTIONS].values() if with_intentions)
        names.update(it.destination for it in state[INTENTION_DEFAULTS].values())
        for kind in *ROUTING, DefaultIntention.KIND:
            names.update(it.name for it in state[CONFIG_ENTRIES].prefix((kind,)))
        names.update(name for group in sameness_groups(state) for name in group.services)
    return sorted(names)


def _callers(states: States, service: str) -> set[str]:
    destinations = service, WILDCARD
    rows = (expand_groups(it, it[INTENTIONS].prefix((name,))) for it in states for name in destinations)
    return {WILDCARD, *(source for source, _ in chain(*rows))}


def _diff_ports(states: States, service: str) -> Iterator[Finding]:
    ports = sorted(guarded_ports(states[0], service) | guarded_ports(states[1], service))
    found = {
        port: list(diff_guards(*(port_guards(port_rules(it, service, port)) for it in states)))
        for port in ports
    }
    return _findings_by_port(found, service, service)


def _diff_caller(
    states: States, caller: str, service: str, peers: list[list[str]], default_allow: bool
) -> Iterator[Finding]:
    was, now = (check(it, caller, service, default_allow=default_allow).rows.intention for it in states)
    found: dict[str, list[tuple[Level, str]]] = {}
    for port in sorted(guarded_ports(states[0], service, was) | guarded_ports(states[1], service, now)):
        old, new = (guards_between(it, caller, service, port, default_allow) for it in states)
        of_all = port_guards(port_rules(states[0], service, port))  # `_diff_ports` reports those
        found[port] = [
            (Level.OPENED, "this allows")
            if it == NOT_EXPORTED or (isinstance(it, Denial) and _overrides_default_deny(states[0], was, now))
            else (Level.WARNING, describe_lost_guard(it, new))
            for it in missing_guards(old, new)
            if it not in of_all
        ]
        is_refused = "@" not in caller and has_denial(new) and (now or not has_denial(old))
        found[port] += (
            (Level.WARNING, f"routes or fail-over lead to {it}, where only that peer's intentions can deny")
            for it in peers[1]
            if is_refused and not (was and has_denial(old) and it in peers[0])
        )
    return _findings_by_port(found, f"{caller} → {service}", service)


def _overrides_default_deny(before: State, was: Intention | None, now: Intention | None) -> bool:
    """Whether a new intention overrides only a deny for everybody. `* => *` ends that deny instead."""
    if now and now.source == now.destination == WILDCARD:
        return False
    is_new = now is not None and (now.destination, now.source) not in before[INTENTIONS]
    return is_new and (was is None or (was.source_name == WILDCARD and not was.permissions_json))


def _findings_by_port(
    found: dict[str, list[tuple[Level, str]]], subject: str, service: str
) -> Iterator[Finding]:
    for port, own in found.items():
        distinct = (it for it in own if not port or it not in found[""])
        yield from (Finding(*it, with_port(subject, port), service) for it in distinct)
