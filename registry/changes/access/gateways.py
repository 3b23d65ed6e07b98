"""Finds how a config change alters access control at ingress gateways. Yielding None lets other work run."""

from collections.abc import Iterator, Sequence

from weft.guards.kinds import Guards, missing_guards
from weft.protocol.ports import without_port
from weft.proxy_rules.matches import covers, covers_path, path_of

from ...catalog.tables.config_entries import CONFIG_ENTRIES, get_config, routing_entries
from ...config_entries import affects
from ...config_entries.ingress_gateways import ApiGateway, IngressGateway
from ...config_entries.kinds import KINDS
from ...discovery_chain.chain import EntryKey
from ...discovery_chain.validate import affected_services
from ...mesh.access import Gateway, compile_gateway
from ...mesh.gateways.ingress_bindings import Route, exposed_services
from .addresses import diff_clients
from .bypasses import prefix_bypasses, shadowed_guards, unguarded_rewrites
from .finding import AccessFinding, Guarding, Level, States, describe_lost_guard, diff_guards
from .gateway_rules import Backend, Rule, RuleTable, Site
from .matches import may_overlap


def diff_gateways(states: States, guarding: Guarding) -> Iterator[AccessFinding | None]:
    for kind, name in _affected_gateways(states, guarding):
        for finding in _diff_gateway(states, kind, name):
            yield finding and finding._replace(gateway=name)


def _diff_gateway(states: States, kind: str, name: str) -> Iterator[AccessFinding | None]:
    before = yield from compile_gateway(states.before, kind, name)
    after = yield from compile_gateway(states.after, kind, name)
    yield from _new_inherited_guards(before, after, name)
    yield from diff_clients(before.ingress, after.ingress, name)
    old = RuleTable(before)
    new = RuleTable(after)
    for site in sorted(old.sites | new.sites):
        place = f"{name if site.host == '*' else site.host}:{site.port}"
        yield from _diff_vouched_headers(old.rules(site), new.rules(site), place)
        yield from _diff_rules(old, new, site, place)
        yield from _new_bypasses(old, new, site, place)
        yield from unguarded_rewrites(old, new, site, place)


def _affected_gateways(states: States, guarding: Guarding) -> Iterator[EntryKey]:
    keys = {key for own in guarding.values() for key in own}
    entries = (get_config(state, *key) for state in states for key in keys)
    parents = {parent.name for entry in entries if isinstance(entry, Route) for parent in entry.parents}
    services = set(affected_services(keys, routing_entries(states.after)))
    is_mesh_wide = any(not KINDS[kind].IS_OF_SERVICE for kind, _ in guarding[affects.Guards.ROUTE])

    def exposes_changed_service(kind: str, name: str) -> bool:
        exposed = (row.service for state in states for row in exposed_services(state, kind, name).rows)
        return bool(services) and not services.isdisjoint(exposed)

    for kind in IngressGateway.KIND, ApiGateway.KIND:
        for gateway in states.after[CONFIG_ENTRIES].prefix((kind,)):
            name = gateway.name
            is_changed = (kind, name) in keys or name in parents or name in services
            if is_mesh_wide or is_changed or exposes_changed_service(kind, name):
                yield kind, name


def _new_inherited_guards(before: Gateway, after: Gateway, gateway: str) -> Iterator[AccessFinding | None]:
    for name in after.guards.published:
        known = {guard for route in before.guards.http_routes(name) for guard in route.guards}
        for route in after.guards.http_routes(name):
            for guard in missing_guards(route.guards, after.guards.common_guards(name)):
                if guard not in known:
                    text = f"at gateway {gateway}, {guard} also applies to"
                    yield AccessFinding(
                        Level.WARNING, text, f"a route of {name}", without_port(name), opposite=""
                    )
        yield None


def _diff_vouched_headers(was: Sequence[Rule], now: Sequence[Rule], place: str) -> Iterator[AccessFinding]:
    """Reports the headers that a site's authorisers may set only before, or only after, the change.

    The gateway drops a client's copy of each header that an authoriser of the site may set.
    """
    if not (was and now):
        return
    old = {header for rule in was for header in rule.vouched_headers}
    new = {header for rule in now for header in rule.vouched_headers}
    for header in sorted(old - new):
        yield AccessFinding(Level.WARNING, f"this lets clients send their own {header} at", place)
    for header in sorted(new - old):
        text = f"rules and routers no longer see a client's own {header} at"
        yield AccessFinding(Level.OPENED, text, place, opposite="")


def _diff_rules(old: RuleTable, new: RuleTable, site: Site, place: str) -> Iterator[AccessFinding | None]:
    was = old.rules(site)
    now = new.rules(site)
    if was == now:
        return
    for rule, predecessors in _with_predecessors(was, now):
        for predecessor in predecessors:
            if predecessor != rule:
                yield from _diff_rule(predecessor, rule, old, place)
        if rule not in predecessors:
            yield from prefix_bypasses(rule, now, new, place)
        yield None


def _new_bypasses(old: RuleTable, new: RuleTable, site: Site, place: str) -> Iterator[AccessFinding | None]:
    """Yields the guard bypasses at `site` that exist after the change, but did not exist before it."""
    known = set()
    for finding in _bypasses(old, site, place):
        known.add(finding)
        yield None
    for finding in _bypasses(new, site, place):
        yield None if finding in known else finding


def _bypasses(table: RuleTable, site: Site, place: str) -> Iterator[AccessFinding | None]:
    yield from shadowed_guards(table.rules(site), place)
    yield None


def _with_predecessors(old: Sequence[Rule], new: Sequence[Rule]) -> Iterator[tuple[Rule, list[Rule | None]]]:
    """Yields each new rule with the old rules that took some of its requests. None: no rule took them."""
    seen: set[bytes] = set()
    left = list(old)  # without those whose requests an earlier new rule takes
    for rule in new:
        if rule.key in seen:
            continue
        seen.add(rule.key)
        predecessors = list(_predecessors(rule, left))
        taken = {id(other) for other in predecessors if other and covers(rule.match, other.match)}
        left = [other for other in left if id(other) not in taken and other.key != rule.key]
        yield rule, predecessors


def _predecessors(rule: Rule, old: Sequence[Rule]) -> Iterator[Rule | None]:
    for other in old:
        if may_overlap(other.match, rule.match):
            yield other
            if covers(other.match, rule.match):
                return
    yield None


def _diff_rule(old: Rule | None, new: Rule, before: RuleTable, place: str) -> Iterator[AccessFinding]:
    """Reports how guards and backends change for the requests that matched `old` and now match `new`."""
    old_guards = old.guards if old else ()
    old_backends = old.backends if old else ()
    where = place + max(path_of(old.match) if old else "", path_of(new.match), key=len)
    if new.backends or not old:
        for level, text in diff_guards(old_guards, new.guards):
            yield AccessFinding(level, text, where)
    for backend in new.reachable_backends:
        subject = f"{where} → {backend.destination}"
        former = [other for other in old_backends if other.destination == backend.destination]
        lost = _fewest_lost_guards({other.guards for other in former}, backend)
        if not (old and former and _has_same_paths(old, new)):
            lost += _fewest_lost_guards(_guards_on_other_ways(backend, new, before), backend)
        for guard in lost:
            if guard not in old_guards:  # the gateway's own are reported above
                yield AccessFinding(Level.WARNING, describe_lost_guard(guard, backend.guards), subject)
        if not any(other.selection == backend.selection for other in former):
            yield AccessFinding(Level.OPENED, "this publishes", subject, opposite="this stops publishing")


def _has_same_paths(old: Rule, new: Rule) -> bool:
    """Whether the requests that both rules match reach the backend at paths that the old one reached."""
    neither_rewrites = old.rewritten == old.match and new.rewritten == new.match
    return neither_rewrites or covers_path(old.rewritten, new.rewritten)


def _guards_on_other_ways(backend: Backend, rule: Rule, before: RuleTable) -> set[Guards]:
    """Returns the guards on each route that led to the backend's service before the change.

    A route that only its gateway rule guards counts only if its paths may overlap those of `rule`.
    It does not count if `rule` rewrites requests to them, because those meet that rule's guards.
    """
    return {
        guards
        for other, guards in before.ways_to[backend.destination]
        if other.guards != guards
        or (may_overlap(other.rewritten, rule.rewritten) and not _follows_rewrite(other, rule))
    }


def _follows_rewrite(guarded: Rule, rule: Rule) -> bool:
    is_for_path = bool(guarded.guards) and path_of(guarded.rewritten) != "/"
    return is_for_path and rule.rewritten != rule.match and not rule.guards


def _fewest_lost_guards(old_ways: set[Guards], backend: Backend) -> Guards:
    """Returns the guards that `backend` lacks, compared with the old route against which it loses fewest.

    A client could take the least guarded of the old routes, so only the guards of that one count as lost.
    """
    losses = (missing_guards(guards, backend.guards) for guards in old_ways)
    return min(losses, key=lambda lost: (len(lost), str(lost)), default=())
