"""Finds how a config change alters the access controls at sidecars. Yielding None lets other work run."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import cache, partial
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
from ...intentions.match import decide
from ...mesh.access import NOT_EXPORTED, guarded_ports, guards_between, redirect_targets
from ...mesh.exports import consumers, sameness_groups
from ...mesh.inbound import port_rules
from ...mesh.permissive import is_permissive
from .finding import AccessFinding, Guarding, Level, States, describe_lost_guard, diff_guards


def diff_services(states: States, guarding: Guarding, default_allow: bool) -> Iterator[AccessFinding | None]:
    for name in dict.fromkeys(name for _, name in guarding[Guards.PORT]):
        yield from _diff_ports(states, name)
        yield None
    for _, name in guarding[Guards.PLAINTEXT]:
        if is_permissive(states.after, name) and not is_permissive(states.before, name):
            text = "this admits callers without an identity to"
            yield AccessFinding(Level.WARNING, text, name, name, opposite="this ends plaintext calls to")
    if guarding[Guards.EXPORT]:
        yield from _new_exports(states)
    for service, sources in _affected_callers(states, guarding).items():
        peers = cache(partial(redirect_targets, states.after, service))
        callers = sources if sources is not None else _callers(states, service)
        for caller in sorted(callers):
            yield from _diff_caller(states, caller, service, peers, default_allow)
            yield None


def _new_exports(states: States) -> Iterator[AccessFinding]:
    """An export shows a peer the service's instances, even if no intention lets it call them."""
    present = consumers(states.before)
    for service, peers in consumers(states.after).items():
        for peer in sorted(peers.difference(present.get(service, ()), present.get(WILDCARD, ()))):
            subject = f"{service} to {peer}"
            yield AccessFinding(
                Level.OPENED, "this exports", subject, service, opposite="this stops exporting"
            )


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


def _diff_ports(states: States, service: str) -> Iterator[AccessFinding]:
    found = {}
    for port in sorted(guarded_ports(states.before, service) | guarded_ports(states.after, service)):
        old, new = (port_guards(port_rules(state, service, port)) for state in states)
        found[port] = [AccessFinding(level, text, service, service) for level, text in diff_guards(old, new)]
    return _findings_by_port(found)


def _diff_caller(
    states: States, caller: str, service: str, peers: Callable[[], list[str]], default_allow: bool
) -> Iterator[AccessFinding]:
    was, now = (decide(state, caller, service, default_allow=default_allow).intention for state in states)
    allows = AccessFinding(
        Level.OPENED, "this allows", f"{caller} → {service}", service, opposite="this denies"
    )
    written = (ServiceIntentions.KIND, was.destination) if was else None
    found: dict[str, list[AccessFinding]] = {}
    for port in sorted(
        guarded_ports(states.before, service, was) | guarded_ports(states.after, service, now)
    ):
        old, new = (guards_between(state, caller, service, port, default_allow) for state in states)
        found[port] = []
        for guard in missing_guards(old, new):
            if guard in port_guards(port_rules(states.before, service, port)):
                continue  # it guards all callers, so `_diff_ports` reports it
            is_plain_allow = isinstance(guard, Denial) and _overrides_default_deny(states.before, was, now)
            if is_plain_allow or guard == NOT_EXPORTED:
                found[port].append(allows)
            else:
                opposite = allows.opposite if isinstance(guard, Denial) else "this restricts"
                text = describe_lost_guard(guard, new)
                found[port].append(
                    allows._replace(level=Level.WARNING, text=text, opposite=opposite, lifts=written)
                )
        if was and has_denial(new) and _is_dropped_deny(was, states.after):
            text = "this removes a deny, so that only a wider rule denies"
            found[port].append(allows._replace(text=text, lifts=written))

        is_local = "@" not in caller
        is_newly_by_default = has_denial(new) and not now and (was or not has_denial(old))
        if is_local and is_newly_by_default:  # a written deny holds there too
            for peer in peers():
                text = f"a redirect leads to {peer}, where the default does not deny"
                found[port].append(allows._replace(level=Level.WARNING, text=text, opposite=""))
    return _findings_by_port(found)


def _is_dropped_deny(row: Intention, after: State) -> bool:
    own = f"@{after.datacenter.lower()}"  # an apply translates a source of this peer into a local one
    sources = row.source, row.source.removesuffix(own)
    return row.action == "deny" and all(
        (row.destination, source) not in after[INTENTIONS] for source in sources
    )


def _overrides_default_deny(before: State, was: Intention | None, now: Intention | None) -> bool:
    """Whether `now` is a new intention that overrides only a deny for all callers.

    That deny is the default, or `was`, a wildcard intention without permissions. A `* => *` intention gives
    False, because it ends the default deny and makes no exception to it.
    """
    if now and now.source == now.destination == WILDCARD:
        return False
    is_new = now is not None and (now.destination, now.source) not in before[INTENTIONS]
    return is_new and (was is None or (was.source_name == WILDCARD and not was.permissions_json))


def _findings_by_port(found: dict[str, list[AccessFinding]]) -> Iterator[AccessFinding]:
    """Adds the port to each subject. A named port omits what the default port ("") has too."""
    for port, own in found.items():
        for finding in own:
            if not port or finding not in found[""]:
                yield finding._replace(subject=with_port(finding.subject, port))
