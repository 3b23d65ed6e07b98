"""What a change does to the guards at the services' own proxies. Yielding None lets other work run."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import chain

from weft.guards.kinds import Denial, has_denial, missing_guards, port_guards
from weft.protocol.ports import with_port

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
from ...mesh.permissive import is_permissive
from .finding import Finding, Guarding, Level, States, describe_lost_guard, diff_guards


def diff_services(states: States, guarding: Guarding, default_allow: bool) -> Iterator[Finding | None]:
    for name in dict.fromkeys(name for _, name in guarding[Guards.PORT]):
        yield from _diff_ports(states, name)
        yield None
    for _, name in guarding[Guards.PLAINTEXT]:
        if is_permissive(states.after, name) and not is_permissive(states.before, name):
            yield Finding(Level.WARNING, "this admits callers without an identity to", name, name)
    for service, sources in _affected_callers(states, guarding).items():
        peers = peer_targets(states.after, service)
        callers = sources if sources is not None else _callers(states, service)
        for caller in sorted(callers):
            yield from _diff_caller(states, caller, service, peers, default_allow)
            yield None


def _affected_callers(states: States, guarding: Guarding) -> dict[str, set[str] | None]:
    """Maps each service whose authorisation the change may alter to the affected callers, or None for all."""
    if guarding[Guards.EXPORT]:
        return dict.fromkeys(_configured_services(states))
    rerouted = affected_services(guarding[Guards.ROUTE], routing_entries(states.after))
    concerned: dict[str, set[str] | None] = dict.fromkeys(rerouted)
    changed = _changed_intentions(states)
    for kind, name in guarding[Guards.CALLER]:
        sources = _changed_sources(states, name, changed[name]) if kind == ServiceIntentions.KIND else None
        services = (
            _configured_services(states, with_intentions=sources is None) if name == WILDCARD else [name]
        )
        for service in services:
            concerned[service] = None if service in concerned else sources
    return concerned


def _changed_intentions(states: States) -> dict[str, list[Intention]]:
    """Returns the old and new versions of the intentions that differ between the states, by destination."""
    old, new = (state[INTENTIONS] for state in states)
    changed = defaultdict(list)
    for key in old.changed_keys(new):
        for row in filter(None, (old.get(key), new.get(key))):
            changed[row.destination].append(row)
    return changed


def _changed_sources(states: States, name: str, rows: list[Intention]) -> set[str] | None:
    was, now = (state[INTENTION_DEFAULTS].get((name,)) for state in states)
    is_wide = was != now or any(row.source_name == WILDCARD or row.source_group for row in rows)
    return None if is_wide else {row.source for row in rows}


def _configured_services(states: States, *, with_intentions: bool = True) -> list[str]:
    """Returns the services that have their own intentions, routing or exports, and `*` for all others.

    Without `with_intentions`, a service is not listed just for its intention sources. A service's own
    intentions can only hide a source of `*`, so they matter little when just those sources change.
    """
    names = {WILDCARD}
    for state in states:
        names.update(consumers(state))
        names.update(row.destination for row in state[INTENTIONS].values() if with_intentions)
        names.update(row.destination for row in state[INTENTION_DEFAULTS].values())
        for kind in *ROUTING, DefaultIntention.KIND:
            names.update(row.name for row in state[CONFIG_ENTRIES].prefix((kind,)))
        names.update(name for group in sameness_groups(state) for name in group.services)
    return sorted(names)


def _callers(states: States, service: str) -> set[str]:
    destinations = service, WILDCARD
    rows = (
        expand_groups(state, state[INTENTIONS].prefix((name,))) for state in states for name in destinations
    )
    return {WILDCARD, *(source for source, _ in chain(*rows))}


def _diff_ports(states: States, service: str) -> Iterator[Finding]:
    found = {}
    for port in sorted(guarded_ports(states.before, service) | guarded_ports(states.after, service)):
        old, new = (port_guards(port_rules(state, service, port)) for state in states)
        found[port] = list(diff_guards(old, new))
    return _findings_by_port(found, service, service)


def _diff_caller(
    states: States, caller: str, service: str, peers: list[str], default_allow: bool
) -> Iterator[Finding]:
    was, now = (check(state, caller, service, default_allow=default_allow).rows.intention for state in states)
    found: dict[str, list[tuple[Level, str]]] = {}
    for port in sorted(
        guarded_ports(states.before, service, was) | guarded_ports(states.after, service, now)
    ):
        old, new = (guards_between(state, caller, service, port, default_allow) for state in states)
        of_all_callers = port_guards(port_rules(states.before, service, port))  # `_diff_ports` reports those
        found[port] = []
        for guard in missing_guards(old, new):
            if guard in of_all_callers:
                continue
            is_plain_allow = isinstance(guard, Denial) and _overrides_default_deny(states.before, was, now)
            if is_plain_allow or guard == NOT_EXPORTED:
                found[port].append((Level.OPENED, "this allows"))
            else:
                found[port].append((Level.WARNING, describe_lost_guard(guard, new)))

        is_local = "@" not in caller
        is_newly_by_default = has_denial(new) and not now and (was or not has_denial(old))
        if is_local and is_newly_by_default:  # a written deny holds there too
            for peer in peers:
                text = f"routes or fail-over lead to {peer}, where the default does not deny"
                found[port].append((Level.WARNING, text))
    return _findings_by_port(found, f"{caller} → {service}", service)


def _overrides_default_deny(before: State, was: Intention | None, now: Intention | None) -> bool:
    """Whether `now` is a new intention that overrides only a deny for all callers.

    That deny is the default, or `was`, a wildcard intention without permissions. A `* => *` intention gives
    False, because it ends the default deny and makes no exception to it.
    """
    if now and now.source == now.destination == WILDCARD:
        return False
    is_new = now is not None and (now.destination, now.source) not in before[INTENTIONS]
    return is_new and (was is None or (was.source_name == WILDCARD and not was.permissions_json))


def _findings_by_port(
    found: dict[str, list[tuple[Level, str]]], subject: str, service: str
) -> Iterator[Finding]:
    """Turns the (level, text) results of each port into findings.

    A named port omits the results that the default port ("") has too.
    """
    for port, own in found.items():
        for level, text in own:
            if not port or (level, text) not in found[""]:
                yield Finding(level, text, with_port(subject, port), service)
