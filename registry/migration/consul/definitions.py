"""Service definitions, from the files and registrations of Consul's agents.

The catalog does not have them: it lacks the targets of checks. Consul's own proxies never carry over, or
Weft would take the Envoys for its sidecars.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from ...config_entries.schema import canonical, fields_of
from ...config_entries.service_defaults import UpstreamConfig
from ..admission import define
from ..plan import Json, Level, Plan, compact
from ..source import Field
from .overlay import BRIDGE

_PLAIN = ("ID", "Tags", "Address", "Port", "SocketPath", "Meta", "Weights", "EnableTagOverride", "Locality")
_PROXY = ("LocalServiceAddress", "LocalServicePort", "LocalServiceSocketPath", "Mode", "MeshGateway")
_UPSTREAM = (
    *("DestinationName", "DestinationPeer", "DestinationNamespace", "DestinationPartition", "MeshGateway"),
    *("LocalBindAddress", "LocalBindPort", "LocalBindSocketPath", "LocalBindSocketMode"),
)
_DERIVED = ("Datacenter", "ContentHash", "CreateIndex", "ModifyIndex")
_AUTOMATIC_ADDRESSES = ("lan_ipv4", "wan_ipv4", "lan_ipv6", "wan_ipv6", "consul-virtual")
_CONFIG = {key for key, it in fields_of(UpstreamConfig).items() if it.spec.is_supported}
_CONFIG |= {"bindaddress", "bindport"}


class Agent(NamedTuple):
    node: str
    services: Sequence[Json]
    checks: Sequence[Json]


def define_all(
    plan: Plan, agents: Sequence[Agent], files: Sequence[tuple[str, Json]], modes: Mapping[str, str]
) -> set[str]:
    """Returns the names of the services. `modes` has the proxy mode of each; `*` is the default."""
    names, ids = set[str](), set[str]()
    for number, (file, body) in enumerate(files, 1):
        head = Field(body, "service", file)
        name = (head["ID"] or head["Name"]).required()
        name += f"-{number}" if name in ids else ""
        ids.add(name)
        service = plan.read(Field(body, f"service/{name}", file))
        checks = {it: service[it].take() for it in ("Check", "Checks") if service[it]}
        sidecar = service["Connect"]["SidecarService"]
        if made := _definition(plan, service, sidecar, modes):
            define(plan, name, made | checks, service)
        names.add(service["Name"].text())
    for agent in agents:
        own = [it for it in agent.services if BRIDGE not in (it.get("Meta") or ())]
        proxies = {it["Proxy"].get("DestinationServiceID"): it for it in own if it.get("Proxy")}
        attached = {proxies[it["ID"]]["ID"] for it in own if it["ID"] in proxies}
        for row in (it for it in own if it["ID"] not in ids and it["ID"] not in attached):
            body = compact(row | {"Sidecar": proxies.get(row["ID"])}) | {"Meta": row.get("Meta") or None}
            body["Weights"] = row.get("Weights")
            service = plan.read(Field(body, f"service/{agent.node}/{row['ID']}"))
            if made := _definition(plan, service, service["Sidecar"], modes):
                define(plan, row["ID"], made | _stand_in_check(plan, service, agent), service, agent.node)
            names.add(row["Service"])
    return names


def _definition(plan: Plan, service: Field, sidecar: Field, modes: Mapping[str, str]) -> Json:
    if service["Kind"].text():
        plan.drop(
            service, "This is a proxy of Consul's. Start `weft gateway` or `weft sidecar` in its place."
        )
        return {}
    service.skip(*_DERIVED)
    name = (service["Name"] or service["Service"]).required()
    made = {"Name": name} | _copied(service, (*_PLAIN, "Namespace", "Partition"))
    addresses = {key: it.take() for key, it in service["TaggedAddresses"].pairs()}
    own = {key: it for key, it in addresses.items() if service.file or key not in _AUTOMATIC_ADDRESSES}
    made |= compact({"TaggedAddresses": own})
    plan.drop(service["Token"], "The file has no token. Give it when you register the service.", Level.TODO)
    text = "The service gets a sidecar. Let the application speak plaintext on loopback."
    if service["Connect"]["Native"].flag():
        plan.note(Level.TODO, service["Connect"]["Native"], text)
    elif not sidecar:
        return made
    return made | {
        "Connect": {"SidecarService": _sidecar(plan, sidecar, modes.get(name) or modes.get("*", ""))}
    }


def _sidecar(plan: Plan, sidecar: Field, mode: str) -> Json:
    sidecar.skip("Kind", "ID", "Service", "Name", "Namespace", "Partition", "TaggedAddresses", *_DERIVED)
    plan.drop(sidecar["Port"], "Weft's agent chooses the sidecar's port.", Level.CHANGED)
    proxy, upstreams = sidecar["Proxy"], []
    proxy.skip("DestinationServiceName", "DestinationServiceID")
    drop_extensions(plan, proxy["EnvoyExtensions"])
    plan.drop(proxy["Expose"], "Weft exposes no path without mutual TLS. The agent checks on loopback.")
    plan.drop(proxy["AccessLogs"], "Only proxy-defaults sets access logs.")
    here, is_transparent = plan.target.datacenter, proxy["Mode"].text(mode) == "transparent"
    if not sidecar.file and any(it["Config"] for it in (proxy, *proxy["Upstreams"])):
        text = "The agent merges defaults into each Config. Remove them, or they override your entries."
        plan.note(Level.TODO, proxy, text)
    for it in proxy["Upstreams"]:
        if it["CentrallyConfigured"].flag() or it["DestinationName"].text() == "*":
            it.take()  # the agent has merged it in from service-defaults
        elif not (it["LocalBindPort"] or it["LocalBindSocketPath"] or is_transparent):
            plan.drop(it, "It has no local address.")
        elif it["DestinationType"].text("service") != "service" or it["Datacenter"].text(here) != here:
            plan.drop(it, "An upstream is a service of this cluster or of a peer. Use a resolver or peering.")
        else:
            upstreams.append(_copied(it, _UPSTREAM) | known_config(plan, it["Config"]))
    redirect = _copied(proxy["TransparentProxy"], ["OutboundListenerPort"])
    parts = {"Mode": mode, "Upstreams": upstreams, "TransparentProxy": redirect}
    made = (
        {key: it for key, it in parts.items() if it}
        | _copied(proxy, _PROXY)
        | known_config(plan, proxy["Config"])
    )
    return _copied(sidecar, ("Address", "Tags", "Meta", "Weights")) | {"Proxy": made}


def _stand_in_check(plan: Plan, service: Field, agent: Agent) -> Json:
    row = service.value
    checks = [it for it in agent.checks if it.get("ServiceID") == row["ID"]]
    for it in checks:
        text = "Consul's API does not show what a check runs. The plan checks the port; see --definitions."
        plan.note(Level.DROPPED, Field(None, service.resource, path=f"check {it['CheckID']}"), text)
    if not checks or "Port" not in row:
        return {}
    host = "127.0.0.1" if "Sidecar" in row else row.get("Address", "127.0.0.1")
    return {
        "Check": {
            "TCP": f"[{host}]:{row['Port']}" if ":" in host else f"{host}:{row['Port']}",
            "Interval": "10s",
        }
    }


def _copied(source: Field, keys: Sequence[str]) -> dict[str, Any]:
    return {key: source[key].value for key in keys if source[key].take()}


def drop_extensions(plan: Plan, extensions: Field) -> None:
    for it in extensions:
        plan.drop(it, f"{it['Name'].text()} does not carry over. What it did to requests ends.", Level.WIDER)


def known_config(plan: Plan, config: Field) -> Json:
    """The part of an opaque `Config` that has an effect in Weft, under that key."""
    kept = {}
    for key, it in config.pairs():
        if canonical(key) in _CONFIG:
            kept[key] = it.take()
        else:
            level = Level.WIDER if key.endswith("listener_json") else Level.DROPPED
            plan.drop(it, "This key has no effect in Weft. See service-defaults and proxy-defaults.", level)
    return {"Config": kept} if kept else {}
