"""The requests that update what `weft migrate bridge` keeps in Consul or Weft. They touch nothing else."""

from collections.abc import Iterator
from typing import NamedTuple

from registry.catalog.tables.services import TERMINATING_GATEWAY
from weft.answers import Json

from ..compare import fingerprint, write_order
from ..plan import Key, compact
from ..validation import INTENTIONS, normalize_entry
from .bridge import DesiredState, RegistryState, bridge_fingerprint
from .overlay import BRIDGE, RESOLVER, is_bridge_name, with_failover, without_bridge
from .rows import Request


class Step(NamedTuple):
    action: str  # `write` or `remove`
    key: Key
    request: Request
    is_guard: bool = False  # no later step may run if this one fails


def sync_steps(side: RegistryState, wanted: DesiredState) -> Iterator[Step]:
    """Yields the requests that bring the registry `side` to the state `wanted`. The order keeps each bridged
    service protected: its intentions are written first and removed last."""
    for key in sorted(wanted.entries, key=write_order):
        if key not in side.entries or normalize_entry(compact(side.entries[key])) != normalize_entry(
            wanted.entries[key]
        ):
            request = Request("PUT", "/v1/config", {}, wanted.entries[key])
            yield Step("write", key, request, key.kind in (INTENTIONS, TERMINATING_GATEWAY))
    yield from _intention_steps(side, wanted)
    yield from _proxy_steps(side, wanted)
    yield from _instance_steps(side, wanted)
    yield from _failover_steps(side, wanted)
    for key in sorted(side.entries, key=write_order, reverse=True):
        if is_bridge_name(key.name) and key not in wanted.entries:
            request = Request("DELETE", f"/v1/config/{key}", {})
            yield Step("remove", key, request, key.kind == TERMINATING_GATEWAY)


def registration(name: str, proxy: Json) -> Request:
    return Request("PUT", "/v1/agent/service/register", {}, _with_fingerprint(proxy | {"ID": name}, proxy))


def _with_fingerprint(service: Json, content: Json) -> Json:
    return service | {"Meta": service.get("Meta", {}) | {BRIDGE: fingerprint(content)}}


def _intention_steps(side: RegistryState, wanted: DesiredState) -> Iterator[Step]:
    """Updates the intentions that allow the bridge. An operator's intention that denies the bridge stays."""
    entries = (
        entry
        for key, entry in side.entries.items()
        if key.kind == INTENTIONS and not is_bridge_name(key.name)
    )
    stored = {
        entry["Name"]: source for entry in entries for source in entry["Sources"] if source["Name"] == BRIDGE
    }
    path = "/v1/connect/intentions"
    for name in sorted(wanted.callees ^ stored.keys()):
        key = Key("intention", f"{BRIDGE} to {name}")
        pair = {"source": BRIDGE, "destination": name}
        if name in wanted.callees:
            body = {"SourceName": BRIDGE, "DestinationName": name, "SourceType": "consul", "Action": "allow"}
            old = Request("POST", path, {}, body)
            new = Request("PUT", f"{path}/exact", pair | {"cas": "0"}, body)
            yield Step("write", key, old if side.has_legacy_intentions else new)
        elif stored[name].get("Action") == "allow":
            old = Request("DELETE", f"{path}/{stored[name].get('LegacyID')}", {})
            request = old if side.has_legacy_intentions else Request("DELETE", f"{path}/exact", pair)
            yield Step("remove", key, request)


def _proxy_steps(side: RegistryState, wanted: DesiredState) -> Iterator[Step]:
    for name, proxy in wanted.proxies.items():
        if bridge_fingerprint(side.local.get(name, {})) != fingerprint(proxy):
            yield Step("write", Key("proxy", name), registration(name, proxy), is_guard=name == BRIDGE)
    for name, service in side.local.items():
        if bridge_fingerprint(service) and name not in wanted.proxies:
            request = Request("PUT", f"/v1/agent/service/deregister/{name}", {})
            yield Step("remove", Key("proxy", name), request)


def _instance_steps(side: RegistryState, wanted: DesiredState) -> Iterator[Step]:
    ours = (
        instance
        for instance in side.instances
        if is_bridge_name(instance["Node"]["Node"]) and bridge_fingerprint(instance["Service"])
    )
    stored = {
        (instance["Node"]["Node"], instance["Service"]["ID"]): bridge_fingerprint(instance["Service"])
        for instance in ours
    }
    for (node, name), instance in wanted.instances.items():
        service = _with_fingerprint(instance["Service"], instance)
        if stored.get((node, name)) != bridge_fingerprint(service):
            request = Request("PUT", "/v1/catalog/register", {}, instance | {"Service": service})
            yield Step("write", Key("instance", f"{node}/{name}"), request, node == BRIDGE)
    in_use = {node for node, _ in wanted.instances} | {
        instance["Node"]["Node"] for instance in side.own_instances
    }
    gone = {(node, name if node in in_use else "") for node, name in stored.keys() - wanted.instances.keys()}
    for node, name in sorted(gone):
        request = Request("PUT", "/v1/catalog/deregister", {}, {"Node": node, "ServiceID": name})
        yield Step("remove", Key("instance", f"{node}/{name}") if name else Key("node", node), request)


def _failover_steps(side: RegistryState, wanted: DesiredState) -> Iterator[Step]:
    names = {key.name for key in side.entries if key.kind == RESOLVER and not is_bridge_name(key.name)}
    for name in sorted(names | set(wanted.failover.values())):
        key = Key(RESOLVER, name)
        bare = {"Kind": RESOLVER, "Name": name}
        old = side.entries.get(key, bare)
        new = with_failover(without_bridge(old) or bare, wanted.failover)
        if _bridge_targets(new) == _bridge_targets(old):
            continue
        cas = {"cas": old.get("ModifyIndex", 0)}
        if new == bare:
            yield Step("remove", key, Request("DELETE", f"/v1/config/{key}", cas))
        else:
            yield Step("write", key, Request("PUT", "/v1/config", cas, new))


def _bridge_targets(resolver: Json) -> set[tuple[str, str]]:
    lists = (resolver.get("Failover") or {}).items()
    targets = (
        (subset, target.get("Service", ""))
        for subset, failover in lists
        for target in failover.get("Targets") or ()
    )
    return {target for target in targets if is_bridge_name(target[1])}
