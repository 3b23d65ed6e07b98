"""Plans the rows of both registries that let services of Consul and Weft find and call each other.

    caller in Weft ──▶ egress gateway ──▶ Consul's proxy `mesh-bridge` ──▶ service in Consul
    caller in Consul ──▶ Consul's proxy for the service ──▶ Weft's sidecar `mesh-bridge` ──▶ service in Weft

The first hop ends in the caller's mesh, which routes the call and applies the service's intentions to the
real caller. A *lane* is the path to one service in the far mesh. The far mesh must not route again, so each
subset has a lane of its own.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple

from registry.catalog.servers import SERVER_SERVICE
from registry.catalog.tables.services import CONNECT_PROXY, TERMINATING_GATEWAY, UPSTREAMS_MAX
from registry.config_entries.checks import NAME
from registry.discovery_chain.validate import KINDS as CHAIN_KINDS
from registry.discovery_chain.validate import ROUTING
from registry.filter.expression import compile_filter
from registry.filter.rows import HEALTH_ENTRY
from weft.answers import Json
from weft.kernel.addresses import join_host_port
from weft.kernel.errors import WeftError

from .. import external
from ..plan import Key, compact
from ..validation import INTENTIONS, normalize_entry
from .overlay import (
    BRIDGE,
    GATEWAY,
    RESOLVER,
    VIA_CONSUL,
    VIA_WEFT,
    is_bridge_name,
    lane_name,
    without_bridge,
)

KINDS = (*CHAIN_KINDS, INTENTIONS, TERMINATING_GATEWAY)
"""The config entries that the bridge reads."""
LANES_TO_CONSUL_MAX = 1024  # the most services that one egress gateway takes
LOOPBACK = "127.0.0.1"
Ports = Callable[[str], int]  # maps each name to a stable local port


@dataclass(frozen=True)
class RegistryState:
    node: str  # the node of the registry's agent on the bridge's machine
    address: str  # that node's address
    instances: Sequence[Json]  # as `health/service` shows them
    entries: Mapping[Key, Json]
    local: Mapping[str, Json]  # the agent's services, by id
    has_legacy_intentions: bool = False

    @cached_property
    def own_instances(self) -> list[Json]:
        return [instance for instance in self.instances if not bridge_fingerprint(instance["Service"])]

    @cached_property
    def mesh_instances(self) -> dict[str, list[Json]]:
        by_service = defaultdict(list)
        for instance in self.own_instances:
            service = instance["Service"]
            if service.get("Kind") == CONNECT_PROXY:
                by_service[service["Proxy"]["DestinationServiceName"]].append(instance)
            elif (service.get("Connect") or {}).get("Native"):
                by_service[service["Service"]].append(instance)
        return dict(sorted(by_service.items()))

    def setting(self, kind: str, name: str, key: str) -> Any:
        return self.entries.get(Key(kind, name), {}).get(key)


@dataclass
class DesiredState:
    """The proxies, instances and config entries that the bridge needs in one registry; empty to remove it."""

    proxies: dict[str, Json] = field(default_factory=dict)  # registrations with the agent, by id
    instances: dict[tuple[str, str], Json] = field(default_factory=dict)  # in the catalog, by node and id
    entries: dict[Key, Json] = field(default_factory=dict)
    callees: set[str] = field(default_factory=set)  # the services that the bridge may call
    failover: dict[str, str] = field(default_factory=dict)  # lane -> the service that fails over to it


class Lane(NamedTuple):
    name: str
    service: str
    subset: str
    healthy: list[Json]


class Bridge:
    def __init__(self, consul: RegistryState, weft: RegistryState, port: Ports) -> None:
        self._consul = consul
        self._weft = weft
        self._port = port
        self.in_consul = DesiredState()
        self.in_weft = DesiredState()
        self.problems: list[str] = []
        self.to_consul = self._limit_lanes(list(self._build_lanes(consul, VIA_CONSUL)), LANES_TO_CONSUL_MAX)
        self.to_weft = self._limit_lanes(self._called_lanes(), UPSTREAMS_MAX)
        self.closing = list(self._closing_lanes())
        # Start a Consul proxy only if Weft has something to call there. Consul may be running without Envoy.
        if self.to_consul:
            self._add_caller(consul, self.in_consul, self.to_consul, VIA_CONSUL)
        self._add_caller(weft, self.in_weft, [*self.to_weft, *self.closing][:UPSTREAMS_MAX], VIA_WEFT)
        self._add_egress_gateway()
        for lane in self.to_weft:
            self._add_consul_proxy(lane)
        for name, proxy in self.in_consul.proxies.items():
            proxy["Proxy"]["DestinationServiceID"] = name  # without a local id, Consul's agent logs errors
        shared = _external_names(consul) & _external_names(weft)
        _mirror_instances(consul, self.in_weft, VIA_CONSUL, shared)
        _mirror_instances(weft, self.in_consul, VIA_WEFT, shared)

    def _build_lanes(self, far: RegistryState, suffix: str) -> Iterator[Lane]:
        for service, rows in far.mesh_instances.items():
            healthy = [row for row in rows if _worst_status(row) != "critical"]
            yield Lane(lane_name(service, "", suffix), service, "", healthy)
            for subset, rule in (far.setting(RESOLVER, service, "Subsets") or {}).items():
                try:
                    keeps = compile_filter(rule["Filter"], HEALTH_ENTRY) if rule.get("Filter") else bool
                    name = lane_name(service, subset, suffix)
                    yield Lane(name, service, subset, list(filter(keeps, healthy)))
                except WeftError as error:
                    self.problems.append(f"subset {subset} of {service} has no lane: {error}")

    def _called_lanes(self) -> list[Lane]:
        """Returns a lane (a path over the bridge) for each Weft service that Consul's proxies may call. Other
        services get none, because each lane to Weft costs a proxy process."""
        consul = self._consul
        rows = [row["Service"] for rows in consul.mesh_instances.values() for row in rows]
        words = set(_all_strings([(row.get("Proxy") or {}).get("Upstreams") for row in rows]))
        routing = (
            entry
            for key, entry in consul.entries.items()
            if key.kind in ROUTING and not is_bridge_name(key.name)
        )
        words.update(_all_strings([entry | {"Name": ""} for entry in routing]))
        calls_any = (
            _is_transparent(consul)
            or any(not row.get("Kind") or row["Proxy"].get("Mode") == "transparent" for row in rows)
            or any(
                instance["Service"].get("Kind", "").endswith("-gateway") for instance in consul.own_instances
            )
        )
        candidates = self._build_lanes(self._weft, VIA_WEFT)
        lanes = [
            candidate
            for candidate in candidates
            if candidate.healthy and (calls_any or candidate.service in words)
        ]
        divided = {lane.service for lane in lanes if lane.subset}
        return [lane for lane in lanes if lane.subset or lane.service not in divided]

    def _closing_lanes(self) -> Iterator[Lane]:
        """Yields the lanes (paths over the bridge) to Weft services that are being removed from Consul.

        They stay open until the next sync, for late calls.
        """
        staying = {lane.name for lane in self.to_weft}
        for name, proxy in self._consul.local.items():
            if name.endswith(VIA_WEFT) and bridge_fingerprint(proxy) and name not in staying:
                service = proxy["Proxy"]["DestinationServiceName"]
                yield Lane(name, service, name.removesuffix(VIA_WEFT)[len(service) :].lstrip("-"), [])

    def _limit_lanes(self, lanes: list[Lane], maximum: int) -> list[Lane]:
        fit = [lane for lane in lanes if NAME.fullmatch(lane.name)]
        self.problems += [
            f"{lane.service} has no lane: invalid lane name"
            for lane in lanes
            if not NAME.fullmatch(lane.name)
        ]
        self.problems += [f"{lane.service} has no lane: the limit is {maximum}" for lane in fit[maximum:]]
        return fit[:maximum]

    def _add_caller(self, far: RegistryState, wanted: DesiredState, lanes: list[Lane], suffix: str) -> None:
        """Adds the bridge's proxy in the destination mesh `far`, with one upstream per lane. The caller's
        mesh has already routed each call. So if a service has a router or splitter in `far`, the proxy
        bypasses them through a resolver's Redirect."""
        upstreams = []
        for lane in lanes:
            wanted.callees.add(lane.service)
            is_routed = lane.subset or any(
                Key(kind, lane.service) in far.entries for kind in ROUTING if kind != RESOLVER
            )
            if is_routed:
                _copy_protocol(far, wanted, lane)
                redirect = {"Service": lane.service, "ServiceSubset": lane.subset}
                _add_entry(wanted, RESOLVER, lane.name, Redirect=redirect)
            name = lane.name if is_routed else lane.service
            upstreams.append({"DestinationName": name, "LocalBindPort": self._port(lane.name)})
        proxy = {
            "DestinationServiceName": BRIDGE,
            "Upstreams": upstreams,
            "Config": {"bind_address": LOOPBACK},
        }
        wanted.proxies[BRIDGE] = {
            "Kind": CONNECT_PROXY,
            "Name": f"{BRIDGE}-sidecar-proxy",
            "Port": self._port(BRIDGE + suffix),
            "Proxy": proxy | _direct_mode(far),
        }

    def _add_egress_gateway(self) -> None:
        """Adds Weft's egress gateway for calls to Consul.

        Each lane (a path over the bridge) to Consul becomes an external service behind the gateway.
        """
        weft = self._weft
        wanted = self.in_weft
        for lane in self.to_consul:
            wanted.failover[lane.name] = lane.service
            _copy_protocol(weft, wanted, lane)
            self._copy_intentions(lane)
            service = {"ID": lane.name, "Service": lane.name, "Port": self._port(lane.name)}
            _register(wanted, BRIDGE, LOOPBACK, service, "passing" if lane.healthy else "critical")
        if self.to_consul:
            services = [{"Name": lane.name} for lane in self.to_consul]
            _add_entry(wanted, TERMINATING_GATEWAY, GATEWAY, Services=services)
        listener = self._listener_fields(weft, GATEWAY)
        wanted.proxies[GATEWAY] = {"Kind": TERMINATING_GATEWAY, "Name": GATEWAY} | listener

    def _copy_intentions(self, lane: Lane) -> None:
        """Copies a service's intentions to the external service that represents its Consul instances. Also
        allows the bridge as a source, because its own calls to the service may fail over there."""
        entry = self._weft.entries.get(Key(INTENTIONS, lane.service), {"Kind": INTENTIONS, "Sources": []})
        sources = list(entry["Sources"])
        if lane.service in self.in_weft.callees and all(source["Name"] != BRIDGE for source in sources):
            sources.append({"Name": BRIDGE, "Action": "allow"})
        if sources:
            copy = entry | {"Name": lane.name, "Sources": sources}
            self.in_weft.entries[Key(INTENTIONS, lane.name)] = normalize_entry(copy)

    def _add_consul_proxy(self, lane: Lane) -> None:
        """Adds a Consul proxy that stands for a Weft service, with a Weft instance's tags and metadata."""
        model = lane.healthy[0]["Service"]
        # Register under the same name as the service's other proxies. If the names differ, Consul 1.20 leaves
        # a stale endpoint in Envoy when the last proxy of one name goes away.
        others = (instance["Service"] for instance in self._consul.mesh_instances.get(lane.service, ()))
        names = (
            service["Service"]
            for service in (self._consul.local.get(lane.name, {}), *others)
            if service.get("Kind")
        )
        proxy = {"DestinationServiceName": lane.service, "LocalServicePort": self._port(lane.name)}
        self.in_consul.proxies[lane.name] = {
            "Kind": CONNECT_PROXY,
            "Name": next(names, f"{lane.service}-sidecar-proxy"),
            "Tags": model.get("Tags") or [],
            "Meta": model.get("Meta") or {},
            "Proxy": proxy | _direct_mode(self._consul),
        } | self._listener_fields(self._consul, lane.name)

    def _listener_fields(self, side: RegistryState, name: str) -> Json:
        port = self._port(f"{name} listener")
        check = {"TCP": join_host_port(side.address, port), "Interval": "1s"}
        return {"Address": side.address, "Port": port, "Check": check}


def different_intentions(one: RegistryState, other: RegistryState) -> list[str]:
    def rules(side: RegistryState, key: Key) -> object:
        own = key in side.entries and without_bridge(side.entries[key])
        try:
            return normalize_entry(compact(own)) if own else None
        except WeftError:
            return own

    keys = sorted(key for key in {*one.entries, *other.entries} if key.kind == INTENTIONS)
    return [key.name for key in keys if rules(one, key) != rules(other, key)]


def bridge_fingerprint(service: Json) -> str:
    """Returns the content fingerprint that the bridge keeps in its own registrations, or "" for any other."""
    return str((service.get("Meta") or {}).get(BRIDGE, ""))


def _external_names(side: RegistryState) -> set[str]:
    return set(map(external.name_of, external.select_external(side.own_instances)))


def _mirror_instances(source: RegistryState, wanted: DesiredState, suffix: str, shared: set[str]) -> None:
    """Mirrors the instances of `source` into the other registry, for DNS and health queries. The copies go on
    nodes without an agent. Skips the `shared` external services, which both registries hold."""
    for instance in (
        instance for instance in source.own_instances if external.name_of(instance) not in shared
    ):
        node = instance["Node"]
        service = instance["Service"]
        if not service.get("Kind") and service["Service"] != SERVER_SERVICE:
            keys = ("ID", "Service", "Tags", "Address", "Port", "Ports", "Meta", "Weights")
            copy = {key: service[key] for key in keys if service.get(key)}
            _register(wanted, node["Node"] + suffix, node["Address"], copy, _worst_status(instance))


def _register(wanted: DesiredState, node: str, address: str, service: Json, status: str) -> None:
    name = service["ID"]
    check = {
        "CheckID": f"service:{name}",
        "Name": "Health in the other mesh",
        "ServiceID": name,
        "Status": status,
    }
    wanted.instances[node, name] = {"Node": node, "Address": address, "Service": service, "Check": check}


def _add_entry(wanted: DesiredState, kind: str, name: str, **fields: object) -> None:
    wanted.entries[Key(kind, name)] = compact({"Kind": kind, "Name": name, **fields})


def _copy_protocol(side: RegistryState, wanted: DesiredState, lane: Lane) -> None:
    if protocol := side.setting("service-defaults", lane.service, "Protocol"):
        _add_entry(wanted, "service-defaults", lane.name, Protocol=protocol)


def _worst_status(instance: Json) -> str:
    seen = {check["Status"] for check in instance["Checks"]}
    return "passing" if seen <= {"passing"} else "warning" if seen <= {"passing", "warning"} else "critical"


def _is_transparent(side: RegistryState) -> bool:
    return any(entry.get("Mode") == "transparent" for entry in side.entries.values())


def _direct_mode(side: RegistryState) -> Json:
    """Returns Mode "direct" if the mesh uses transparent proxies, else {}. Consul < 1.10 refuses Mode."""
    return {"Mode": "direct"} if _is_transparent(side) else {}


def _all_strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        members = value.values() if isinstance(value, dict) else value
        for member in members:
            yield from _all_strings(member)
