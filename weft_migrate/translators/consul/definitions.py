"""Builds service definitions from the files and registrations of Consul's agents.

The catalog is not enough, because it lacks the targets of checks. Consul's own proxies never carry over, or
Weft would mistake those Envoys for its sidecars.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from posixpath import dirname
from typing import Any, NamedTuple

from registry.catalog.proxy_config import ENVOY_KEYS
from registry.catalog.tables.checks import NODE_ALIVE_ID
from registry.config_entries.schema import fields_of
from registry.config_entries.service_defaults import UpstreamConfig
from weft.answers import Json
from weft.formats.json_fields import canonical_key
from weft.kernel.addresses import join_host_port

from ..plan import Level, Plan, compact
from ..source import Field
from ..validation import add_definition
from .overlay import BRIDGE
from .upstreams import Defaults, translate_upstream_config

_PLAIN = (
    "ID",
    "Tags",
    "Address",
    "Port",
    "Ports",
    "SocketPath",
    "Meta",
    "Weights",
    "EnableTagOverride",
    "Locality",
)
_PROXY = ("LocalServiceAddress", "LocalServicePort", "LocalServiceSocketPath", "Mode", "MeshGateway")
_UPSTREAM = (
    *("DestinationName", "DestinationPeer", "DestinationNamespace", "DestinationPartition", "MeshGateway"),
    *("DestinationPort", "LocalBindAddress", "LocalBindPort", "LocalBindSocketPath", "LocalBindSocketMode"),
)
_SCRIPT = ("Args", "ScriptArgs")
_CHECK_HEAD = ("id", "checkid", "serviceid", "token")
_NO_TOKEN = "The file has no token. Give it when you register the service."
_USUAL_CHECKS = "The sidecar gets Weft's usual checks instead."
_DERIVED = ("Datacenter", "ContentHash", "CreateIndex", "ModifyIndex")
_AUTOMATIC_ADDRESSES = ("lan_ipv4", "wan_ipv4", "lan_ipv6", "wan_ipv6", "consul-virtual")
_CONFIG = {key for key, setting in fields_of(UpstreamConfig).items() if setting.spec.is_supported}
BIND_KEYS = ("bind_address", "bind_port")  # Weft reads these only from a service definition
_CONFIG |= set(map(canonical_key, BIND_KEYS))
_NEEDS_ENVOY = "Run the sidecar with `weft connect envoy`. `weft sidecar` ignores this setting."

TTL_GUESS = "2m"  # the TTL given to migrated TTL checks; enough for one heartbeat a minute
_SEE = "see --definitions"


class Agent(NamedTuple):
    node: str
    services: Sequence[Json]
    checks: Sequence[Json]


def add_definitions(
    plan: Plan,
    agents: Sequence[Agent],
    files: Sequence[tuple[str, Json]],
    file_checks: Sequence[tuple[str, Json]],
    defaults: Defaults,
) -> set[str]:
    """Adds service definitions to the plan, from files and agents. Returns the services' names. `file_checks`
    are the checks that the files define outside any service."""
    names = set[str]()
    beside = defaultdict(list)
    for file, body in file_checks:
        beside[Field(body, "check", file)["ServiceID"].text()].append(Field(body, "check", file))
    read: dict[str, Field] = {}
    for number, (file, body) in enumerate(files, 1):
        name = _id_of(Field(body, "service", file))
        name += f"-{number}" if name in read else ""
        read[name] = plan.track(Field(body, f"service/{name}", file))
    separate = _separate_proxies(read.values())
    meshed = set[str]()
    merged = set(separate.values())
    for name, service in read.items():
        if service in merged:
            for key in ("Check", "Checks"):
                plan.drop(service[key], _USUAL_CHECKS)
            plan.drop(service["Token"], _NO_TOKEN, Level.TODO)
            continue
        checks = {key: service[key].consume() for key in ("Check", "Checks") if service[key]}
        if more := [_to_nested_check(plan, service, check) for check in beside.pop(name, ())]:
            checks["Checks"] = [*(check.value for check in service["Checks"]), *more]
        if any(check[key] for check in (service["Check"], *Field(checks, "")["Checks"]) for key in _SCRIPT):
            plan.note(Level.TODO, service, "It has a script check. The agent must allow script checks.")
        sidecar = separate.get(service, service["Connect"]["SidecarService"])
        if definition := _translate_service(plan, service, sidecar, defaults):
            add_definition(plan, name, definition | checks, service)
        meshed.update([name] if sidecar else ())
        names.add(service["Name"].text())
    for stray_check in (check for group in beside.values() for check in group):
        _drop_node_check(plan, (stray_check["ID"] or stray_check["CheckID"] or stray_check["Name"]).text())
    for agent in agents:
        by_service = defaultdict(list)
        for check in agent.checks:
            by_service[check.get("ServiceID") or ""].append(check)
        for check in (check for check in by_service[""] if check["CheckID"] != NODE_ALIVE_ID):
            _drop_node_check(plan, f"{agent.node}/{check['CheckID']}")
        own = [row for row in agent.services if BRIDGE not in (row.get("Meta") or ())]
        proxies = {_destination(Field(row, "")): row for row in own if row.get("Proxy")}
        for name in (read.keys() & proxies.keys()) - meshed:
            text = "The files lack the proxy that the agent has for it. Add a sidecar_service to its file."
            plan.note(Level.DROPPED, read[name], text)
        attached = {proxies[row["ID"]]["ID"] for row in own if row["ID"] in proxies}
        for row in (row for row in own if row["ID"] not in read and row["ID"] not in attached):
            body = compact(row | {"Sidecar": proxies.get(row["ID"])}) | {"Meta": row.get("Meta") or None}
            body["Weights"] = row.get("Weights")
            service = plan.track(Field(body, f"service/{agent.node}/{row['ID']}"))
            if definition := _translate_service(plan, service, service["Sidecar"], defaults):
                definition |= replacement_checks(plan, service, by_service[row["ID"]])
                add_definition(plan, row["ID"], definition, service, agent.node)
            if "Sidecar" in body:
                for check in by_service[body["Sidecar"]["ID"]]:
                    if check.get("Type", "tcp") not in ("tcp", "alias"):
                        place = Field(None, service.resource, path=f"check {check['CheckID']}")
                        plan.note(Level.DROPPED, place, _USUAL_CHECKS)
            names.add(row["Service"])
    return names


def _id_of(service: Field) -> str:
    return (service["ID"] or service["Name"]).required()


def _destination(proxy: Field) -> str:
    return (proxy["Proxy"]["DestinationServiceID"] or proxy["Proxy"]["DestinationServiceName"]).text()


def _separate_proxies(services: Collection[Field]) -> dict[Field, Field]:
    proxies = {
        (dirname(service.file), _destination(service)): service
        for service in services
        if service["Kind"].text() == "connect-proxy"
    }
    by_service = {}
    for service in (
        service for service in services if not (service["Kind"] or service["Connect"]["SidecarService"])
    ):
        if proxy := proxies.pop((dirname(service.file), _id_of(service)), None):
            by_service[service] = proxy
    return by_service


def _to_nested_check(plan: Plan, service: Field, check: Field) -> Json:
    """Converts a file's top-level check to one nested in its service. The check id defaults to its name."""
    if check["Token"]:
        plan.note(Level.TODO, service, _NO_TOKEN)
    own = {key: value for key, value in check.value.items() if canonical_key(key) not in _CHECK_HEAD}
    return own | {"CheckID": (check["ID"] or check["CheckID"] or check["Name"]).text()}


def _drop_node_check(plan: Plan, name: str) -> None:
    text = "The check belongs to no service in the plan. Register it with Weft's agent on its machine."
    plan.drop(plan.track(Field(name or "unnamed", f"check/{name}")), text)


def _translate_service(plan: Plan, service: Field, sidecar: Field, defaults: Defaults) -> Json:
    if service["Kind"].text():
        plan.drop(service, "This is a Consul proxy. Start `weft gateway` or `weft sidecar` in its place.")
        return {}
    service.skip(*_DERIVED)
    name = (service["Name"] or service["Service"]).required()
    body = {"Name": name} | _copy_fields(service, (*_PLAIN, "Namespace", "Partition"))
    addresses = {key: address.consume() for key, address in service["TaggedAddresses"].pairs()}
    own = {
        key: address for key, address in addresses.items() if service.file or key not in _AUTOMATIC_ADDRESSES
    }
    body |= compact({"TaggedAddresses": own})
    plan.drop(service["Token"], _NO_TOKEN, Level.TODO)
    text = "The service gets a sidecar. Let the application speak plaintext on loopback."
    if service["Connect"]["Native"].flag():
        plan.note(Level.TODO, service["Connect"]["Native"], text)
    elif not sidecar:
        return body
    translated = _translate_sidecar(plan, sidecar, defaults.mode(name), defaults)
    return body | {"Connect": {"SidecarService": translated}}


def _translate_sidecar(plan: Plan, sidecar: Field, mode: str, defaults: Defaults) -> Json:
    sidecar.skip("Kind", "ID", "Service", "Name", "Namespace", "Partition", "TaggedAddresses", *_DERIVED)
    plan.note_harmless(sidecar["Port"], "Weft's agent chooses the sidecar's port.")
    proxy = sidecar["Proxy"]
    upstreams = []
    proxy.skip("DestinationServiceName", "DestinationServiceID")
    drop_extensions(plan, proxy["EnvoyExtensions"])
    if proxy["Expose"]["Checks"].flag():
        plan.drop(proxy["Expose"]["Checks"], "Weft exposes no path for checks. The agent checks on loopback.")
    if exposed := _copy_fields(proxy["Expose"], ["Paths"]):
        plan.note(Level.TODO, proxy["Expose"]["Paths"], _NEEDS_ENVOY)
    plan.drop(proxy["AccessLogs"], "Only proxy-defaults sets access logs.")
    here = plan.target.datacenter
    is_transparent = proxy["Mode"].text(mode) == "transparent"
    if not sidecar.file and any(block["Config"] for block in (proxy, *proxy["Upstreams"])):
        text = "The agent merges defaults into each Config. Remove them, or they override your entries."
        plan.note(Level.TODO, proxy, text)
    for upstream in proxy["Upstreams"]:
        if upstream["CentrallyConfigured"].flag() or upstream["DestinationName"].text() == "*":
            # Mark as read and skip: the agent merged this upstream in from service-defaults.
            upstream.consume()
        elif not (upstream["LocalBindPort"] or upstream["LocalBindSocketPath"] or is_transparent):
            plan.drop(upstream, "It has no local address.")
        elif (
            upstream["DestinationType"].text("service") != "service"
            or upstream["Datacenter"].text(here) != here
        ):
            plan.drop(
                upstream, "An upstream is a service of this cluster or of a peer. Use a resolver or peering."
            )
        else:
            config = upstream["Config"]
            protocol = defaults.protocol(upstream["DestinationName"].text())
            adapted = translate_upstream_config(plan, config, supported_config(plan, config), protocol)
            upstreams.append(_copy_fields(upstream, _UPSTREAM) | ({"Config": adapted} if adapted else {}))
    redirect = _copy_fields(proxy["TransparentProxy"], ["OutboundListenerPort"])
    shared = {key: defaults.config[key] for key in BIND_KEYS if key in defaults.config}
    own = shared | supported_config(plan, proxy["Config"])
    parts = {"Mode": mode, "Upstreams": upstreams, "TransparentProxy": redirect, "Config": own}
    parts["Expose"] = exposed
    body = {key: part for key, part in parts.items() if part} | _copy_fields(proxy, _PROXY)
    return _copy_fields(sidecar, ("Address", "Tags", "Meta", "Weights")) | {"Proxy": body}


def _copy_fields(source: Field, keys: Sequence[str]) -> dict[str, Any]:
    return {key: source[key].value for key in keys if source[key].consume()}


def drop_extensions(plan: Plan, extensions: Field) -> None:
    for extension in extensions:
        plan.drop(
            extension,
            f"{extension['Name'].text()} is not migrated, so requests no longer pass it.",
            Level.WIDER,
        )


def supported_config(plan: Plan, config: Field) -> Json:
    supported = {}
    for key, setting in config.pairs():
        if canonical_key(key) in _CONFIG:
            supported[key] = setting.consume()
        elif key in ENVOY_KEYS:
            supported[key] = setting.consume()
            plan.note(Level.TODO, setting, _NEEDS_ENVOY)
        else:
            level = Level.WIDER if key.endswith("listener_json") else Level.DROPPED
            plan.drop(
                setting, "This key has no effect in Weft. See service-defaults and proxy-defaults.", level
            )
    return supported


def replacement_checks(plan: Plan, service: Field, checks: Sequence[Json]) -> Json:
    """Guesses health checks to replace a Consul service's `checks`, and adds a note on each to the plan.

    Consul's API does not show what a check runs.
    Returns the `Check` or `Checks` field of a service definition, or {}. Check ids are kept, because
    heartbeats and sessions use them.
    """
    bodies = []
    for check in checks:
        probe, text = _guess_check(service.value, check)
        plan.note(Level.DROPPED, Field(None, service.resource, path=f"check {check['CheckID']}"), text)
        if probe:
            bodies.append(compact({key: check.get(key) for key in ("CheckID", "Name", "Notes")}) | probe)
    return {"Checks": bodies} if bodies[1:] else {"Check": bodies[0]} if bodies else {}


def _guess_check(service: Json, check: Json) -> tuple[Json, str]:
    if check.get("Type") == "maintenance":
        return {}, "The instance is in maintenance. Repeat that in Weft with `weft maint`."
    if check.get("Type") == "ttl":
        return {"TTL": TTL_GUESS}, f"Consul's API does not show a TTL. The plan takes {TTL_GUESS}; {_SEE}."
    if check.get("Type") in ("alias", "udp") or "Port" not in service:
        return {}, f"Consul's API does not show what a check runs. The plan omits this one; {_SEE}."
    host = "127.0.0.1" if "Sidecar" in service else service.get("Address", "127.0.0.1")
    target = join_host_port(host, service["Port"])
    text = f"Consul's API does not show what a check runs. The plan checks the port; {_SEE}."
    return {"TCP": target, "Interval": check.get("Interval") or "10s"}, text
