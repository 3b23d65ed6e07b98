"""Runs the registry's validation on a migration plan, so that the report shows refusals before any write."""

import re
from collections.abc import Callable, Collection, Iterator
from typing import Any

import orjson

from registry.catalog.servers import SERVER_SERVICE
from registry.catalog.state import Cluster
from registry.config_entries.api_rules import parse_client_entry
from registry.config_entries.checks import NAME
from registry.config_entries.errors import InvalidEntry
from registry.config_entries.ingress_routes import HttpRoute, TcpRoute
from registry.config_entries.kinds import KINDS, entry_from_json
from registry.config_entries.schema import Spec, fields_of, to_document
from registry.discovery_chain.compile import compile_chain
from registry.discovery_chain.validate import ROUTING
from registry.errors import ImpossibleChain
from registry.mesh.gateways.ingress_bindings import check_gateway_limits
from registry.mesh.validation import chain_errors, check_nested_objects, trusted_headers
from weft.answers import Json
from weft.formats.json_fields import canonical_key
from weft.kernel.errors import WeftError
from weft.protocol.audiences import ANY_AUDIENCE, is_any_audience

from .envoy_compat import adapt
from .external import KIND as EXTERNAL
from .plan import Key, Level, Plan, compact
from .redirect_ports import assign_ports
from .source import Field

INTENTIONS = "service-intentions"
# Work-budget costs: of parsing one config entry, and of one lookup while compiling a discovery chain.
ENTRY_STEPS = 50
LOOKUP_STEPS = 5
DENY_ALL = {"Name": "*", "Action": "deny"}
_ESSENTIAL = re.compile(
    r"\b(Match|Matches|Sources|JWT|Filter|Hosts|Hostnames?|Ports?|Name|Service|ServiceSubset|Peer"
    r"|Namespace|Partition)\b"
)
"""Matches the fields that select requests or targets. Pruning one would change the meaning."""
_ADAPTED = ("service-router", "service-splitter", "service-defaults", "exported-services")
"""The config entry kinds that `finalize_plan` edits after validating them, and so must normalise again."""
_HOST = re.compile(r"[\w.-]+", re.ASCII)
_ENVOY_VARIABLE = re.compile(r"%[A-Z_]{3,}[%(]")
_GUARD = re.compile(r"jwt-provider/|\b(TLS|EnvoyExtensions|ExtAuthz|ExtProc|RequestNormalization)\b")
"""Fields that may restrict access. Removing such a field is reported as wider access."""


def normalize_entry(entry: Json) -> Json:
    """Returns the canonical form of a config entry. Raises InvalidEntry."""
    shown: Json = to_document(parse_client_entry(orjson.dumps(entry)))
    if shown["Kind"] == INTENTIONS:
        sources = (
            {key: value for key, value in source.items() if key != "Type"}
            for source in shown.get("Sources", ())
        )
        shown["Sources"] = sorted(
            sources, key=lambda source: (source["Name"] == "*", source["Name"], *_source_scope(source))
        )
    return shown


def _source_scope(source: Json) -> tuple[str, str]:
    return str(source.get("Peer") or ""), str(source.get("SamenessGroup") or "")


def finalize_plan(plan: Plan) -> Plan:
    """Removes and reports the items that a registry would refuse. Also reports all unread fields."""
    entries = [key for key in plan.items if key.kind in KINDS]
    for key in entries:
        plan.spend_on(plan.items[key], plan.origins[key])
    for key in entries:
        removed = list(_prune(KINDS[key.kind], plan.items[key], ""))
        try:
            plan.items[key] = normalize_entry(plan.items[key])
            check_nested_objects(entry_from_json(plan.items[key]))
        except InvalidEntry as error:
            _reject_entry(plan, key, error)
            continue
        resource = plan.origins[key].resource
        for path, reason in removed:
            level = Level.WIDER if _GUARD.search(f"{key.kind}/{path}") else Level.DROPPED
            place = path if resource == str(key) else f"(as {key} {path})"
            plan.note(level, Field(None, resource, path=place), reason)
    _drop_reserved(plan)
    adapt(plan)
    for key in [key for key in plan.items if key.kind in _ADAPTED]:
        try:
            plan.items[key] = normalize_entry(plan.items[key])
        except InvalidEntry as error:
            _reject_entry(plan, key, error)
    _limit_gateways(plan)
    _name_audiences(plan)
    _require_providers(plan)
    _require_groups(plan)
    while broken := list(_broken_chains(plan)):
        # Refuse one kind per round, resolvers first, because a broken resolver also breaks its routers.
        first = min(broken, key=lambda pair: -ROUTING.index(pair[0].kind))[0].kind
        for key, fault in broken:
            if key.kind == first:
                _reject_entry(plan, key, fault)
    for host, service in list(plan.aliases.items()):
        if not (_HOST.fullmatch(host) and _HOST.fullmatch(service)):
            del plan.aliases[host]
            plan.note(Level.DROPPED, f"host {host[:80]}", "This is not a host name. It gets no alias.")
    assign_ports(plan)
    plan.drop_unread()
    return plan


def prune_block(plan: Plan, kind: type, part: Json, origin: Field) -> Json:
    """Removes the settings that Weft refuses from `part`, a block of a config entry, and returns the block.
    The notes name `origin`, because several input resources may contribute to one config entry."""
    for path, reason in list(_prune(kind, part, "")):
        plan.note(Level.DROPPED, Field(None, origin.resource, path=f"(as {path})"), reason)
    return part


def remove_edits(edits: Json, verb: str, names: Collection[str]) -> None:
    """Removes the edits of the headers `names`. `verb` is Set, Add or Remove."""
    left = [name for name in edits[verb] if name not in names]
    edits[verb] = left if verb == "Remove" else {name: edits[verb][name] for name in left}


def file_name(folder: str, name: str) -> str:
    """Returns the relative path `folder/name.json`, escaped so that it cannot leave its directory."""
    parts = (
        re.sub(r"^\.|[^\w.-]", lambda match: f"%{ord(match[0]):02X}", part) for part in (folder, name) if part
    )
    return "/".join(parts) + ".json"


def add_definition(plan: Plan, name: str, definition: Json, origin: Field, folder: str = "") -> None:
    plan.spend_on(definition, origin)
    file = file_name(folder, name)
    plan.definitions[file] = definition
    plan.origins[Key("definition", file)] = origin


def check_definitions(plan: Plan, admit: Callable[[Json], object]) -> None:
    """Removes and reports each planned service for which the validator `admit` raises WeftError."""
    for file, definition in list(plan.definitions.items()):
        try:
            admit(definition)
        except WeftError as error:
            del plan.definitions[file]
            origin = plan.origins[Key("definition", file)]
            plan.leave_out(origin, f"Weft refuses the service definition: {error}.")
    for key in [key for key in plan.items if key.kind == EXTERNAL]:
        try:
            admit(plan.items[key]["Service"])
        except WeftError as error:
            del plan.items[key]
            plan.leave_out(plan.origins[key], f"Weft refuses {key}: {error}.")


def _prune(kind: Any, raw: Any, path: str) -> Iterator[tuple[str, str]]:
    """Removes the optional settings that Weft refuses. Yields the path and the reason of each."""
    if isinstance(raw, list):
        for at, item in enumerate(raw):
            yield from _prune(kind, item, f"{path}[{at}]")
    if not isinstance(raw, dict):
        return
    for key, value in list(raw.items()):
        field = fields_of(kind).get(canonical_key(key))
        place = f"{path}.{key}".lstrip(".")
        if value is None or (field is None and not compact(value)):
            del raw[key]
        elif field and field.spec.inner:
            is_keyed = field.default == {} and isinstance(value, dict)
            children = value.items() if is_keyed else [("", value)]
            for name, child in children:
                yield from _prune(field.spec.inner, child, f"{place}.{name}".rstrip("."))
        elif _ESSENTIAL.search(place):
            continue
        elif field is None:
            del raw[key]
            yield place, "Weft has no such setting."
        elif _validation_error(field.spec, value):
            yield from _prune_value(field.spec, raw, key, place)
        if key in ("Set", "Add") and _ENVOY_VARIABLE.search(str(value)):
            yield place, "Weft does not expand Envoy's variables. The header gets the text as it is."


def _prune_value(spec: Spec, raw: Json, key: str, place: str) -> Iterator[tuple[str, str]]:
    """Removes an invalid value. From a list or a map, removes only the invalid members."""
    value = raw.pop(key)
    if isinstance(value, list):
        faults = {f"{place}[{at}]": _validation_error(spec, [item]) for at, item in enumerate(value)}
        raw[key] = [item for item in value if not _validation_error(spec, [item])]
    elif isinstance(value, dict):
        faults = {
            f"{place}.{name}": _validation_error(spec, {name: member}) for name, member in value.items()
        }
        raw[key] = {
            name: member for name, member in value.items() if not _validation_error(spec, {name: member})
        }
    else:
        faults = {place: _validation_error(spec, value)}
    yield from ((path, fault) for path, fault in faults.items() if fault)


def _validation_error(spec: Spec, value: Any) -> str:
    try:
        spec.read(value, "value")
    except InvalidEntry as error:
        return f"The value {error.reason}."
    return ""


def _drop_reserved(plan: Plan) -> None:
    """Removes edits of the headers that only Weft may set, and any export of the servers' own service."""
    providers = (entry_from_json(body) for key, body in plan.items.items() if key.kind == "jwt-provider")
    ours = trusted_headers(providers)
    for key, entry in plan.items.items():
        if key.kind == "exported-services":
            services = [service for service in entry.get("Services", ()) if service["Name"] != SERVER_SERVICE]
            if services != entry.get("Services", []):
                entry["Services"] = services
                plan.note_sources(Level.DROPPED, key, f"Weft never exports its servers, `{SERVER_SERVICE}`.")
        if key.kind not in ROUTING:
            continue
        parts = (
            *(route.get("Destination", {}) for route in entry.get("Routes", ())),
            *entry.get("Splits", ()),
        )
        for edits in (part.get("RequestHeaders", {}) for part in parts):
            for verb in list(edits):
                names = [name for name in edits[verb] if name.lower().encode() in ours]
                remove_edits(edits, verb, names)
                for name in names:
                    text = (
                        f"Weft reserves the header {name.lower()}, so the plan omits this edit. "
                        "Only the Filters of a gateway's http-route may edit it."
                    )
                    plan.note_sources(Level.DROPPED if verb == "Add" else Level.WIDER, key, text)


def _limit_gateways(plan: Plan) -> None:
    loads: dict[str, list[HttpRoute | TcpRoute]] = {}
    for key in sorted(key for key in plan.items if key.kind in (HttpRoute.KIND, TcpRoute.KIND)):
        route = entry_from_json(plan.items[key])
        assert isinstance(route, HttpRoute | TcpRoute)
        grown = {parent.name: [*loads.get(parent.name, ()), route] for parent in route.parents}
        plan.spend(LOOKUP_STEPS * sum(map(len, grown.values())), plan.origins[key])
        try:
            for gateway, routes in grown.items():
                check_gateway_limits(gateway, routes)
        except InvalidEntry as error:
            _reject_entry(plan, key, error)
        else:
            loads |= grown


def _name_audiences(plan: Plan) -> None:
    """In Consul and Istio, a provider without audiences accepts any. A registry must be told so."""
    for key, entry in plan.items.items():
        if key.kind != "jwt-provider":
            continue
        if is_any_audience(entry.get("Audiences", ())):
            plan.note_sources(Level.WIDER, key, f"In Weft, the audience * of {key} means any. Name another.")
        elif not entry.get("Audiences"):
            entry["Audiences"] = [ANY_AUDIENCE]
            plan.note_sources(Level.TODO, key, f"{key} takes the JWTs of every application. Set Audiences.")


def _require_providers(plan: Plan) -> None:
    """Replaces intentions that name a missing JWT provider with a deny-all. A registry would refuse them."""
    for key, entry in [pair for pair in plan.items.items() if pair[0].kind == INTENTIONS]:
        holders = (
            entry,
            *(permission for source in entry["Sources"] for permission in source.get("Permissions", ())),
        )
        names = {
            provider["Name"] for holder in holders for provider in holder.get("JWT", {}).get("Providers", ())
        }
        if missing := sorted(name for name in names if Key("jwt-provider", name) not in plan.items):
            _reject_entry(plan, key, InvalidEntry("JWT", f"the plan lacks the provider {missing[0]!r}"))


def _require_groups(plan: Plan) -> None:
    """Removes intention sources whose sameness group is missing. A registry refuses those that deny."""
    for key, entry in [pair for pair in plan.items.items() if pair[0].kind == INTENTIONS]:
        sources = []
        for source in entry["Sources"]:
            group = source.get("SamenessGroup")
            if not group or Key("sameness-group", group) in plan.items:
                sources.append(source)
            else:
                level = Level.DROPPED if source.get("Action") == "allow" else Level.WIDER
                text = (
                    f"The plan lacks the sameness group {group!r}, so it omits the source {source['Name']}."
                )
                plan.note_sources(level, key, text)
        if not sources:
            plan.note_sources(Level.CHANGED, key, "No source is left, so the plan denies all callers.")
        entry["Sources"] = sources or [dict(DENY_ALL)]


def _reject_entry(plan: Plan, key: Key, error: WeftError) -> None:
    body = plan.items.pop(key)
    origin = plan.origins[key]
    text = f"Weft refuses {key}: {error}."
    if key.kind == INTENTIONS and (key.name == "*" or NAME.fullmatch(key.name)):
        places = sorted({*map(_source_scope, body["Sources"]), ("", "")})
        sources = [compact(DENY_ALL | {"Peer": peer, "SamenessGroup": group}) for peer, group in places]
        plan.items[key] = {"Kind": INTENTIONS, "Name": key.name, "Sources": sources}
        text += " The plan denies all callers instead."
    # Dropping these kinds may widen access. For example, a route may have blocked a path.
    is_guard = key.kind in ("service-router", "http-route", "mesh", "egress")
    level = Level.WIDER if is_guard else Level.DROPPED
    if origin.resource == str(key):
        plan.drop(origin, text, level)
    else:
        plan.note_sources(level, key, text)


def _broken_chains(plan: Plan) -> Iterator[tuple[Key, WeftError]]:
    entries = {key: entry_from_json(body) for key, body in plan.items.items() if key.kind in KINDS}
    looked: list[Key] = []
    cluster = Cluster("", plan.target.datacenter, "plan.consul")
    for key in entries:
        plan.spend(ENTRY_STEPS + LOOKUP_STEPS * len(looked), plan.origins[key])
        looked.clear()
        if key.kind not in ROUTING:
            continue
        above = {Key(kind, key.name) for kind in ROUTING[: ROUTING.index(key.kind)]}

        def lookup(kind: str, name: str, above: set[Key] = above) -> Any:
            looked.append(Key(kind, name))
            return None if (kind, name) in above else entries.get(Key(kind, name))

        try:
            chain = compile_chain(key.name, cluster.datacenter, lookup)
            if why := next(chain_errors(cluster, chain), ""):
                raise ImpossibleChain(why)
        except WeftError as error:
            yield key, error
