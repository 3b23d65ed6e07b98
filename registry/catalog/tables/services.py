"""Service instances and their proxies. `cross_table/registrations.py` has their commands."""

import ipaddress
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from operator import attrgetter
from typing import NamedTuple

import msgspec

from weft.kernel.addresses import is_ip
from weft.pb.catalog.v1 import state_pb2
from weft.protocol.instance_names import ID_HINT, is_nameable, with_instance
from weft.protocol.machines import SIDECAR_SUFFIX, gateway_entry
from weft.protocol.peers import qualified
from weft.protocol.ports import with_port
from weft.protocol.transparent import TRANSPARENT

from ...config_entries.peer_name import check_peer_name
from ...errors import InvalidCommand
from .. import interning, rules
from ..columns import Converter, Layout
from ..draft import Draft, on_delete, on_put
from ..named_ports import NamedPort, check_port_name, validate_ports
from ..own_name import is_supervised_sidecar, under_own_name
from ..proxy_config import parse_object, read_proxy, read_transparent, read_upstream
from ..rows import NO_INDEXES, Indexes, indexes_to_pb
from ..rules import refuse_unless
from ..state import Read, State, WatchKey
from ..table import Table, Watch
from ..tags import validate_tags
from .nodes import NODES, Node, watch_node

CONNECT_PROXY = "connect-proxy"
MESH_GATEWAY = "mesh-gateway"
INGRESS_GATEWAY = "ingress-gateway"
API_GATEWAY = "api-gateway"
TERMINATING_GATEWAY = "terminating-gateway"
GATEWAY_KINDS = (MESH_GATEWAY, INGRESS_GATEWAY, API_GATEWAY, TERMINATING_GATEWAY)

UPSTREAMS_MAX = 256
"""The most upstreams of one proxy. Each may have its own local listener."""

_WEIGHT_MAX = 65_535  # Consul's bound, from DNS SRV weights
_MODE = re.compile(r"0?[0-7]{3}")


def instance_key(datacenter: str, node: str, service_id: str) -> str:
    """Names one service instance among all clusters. Neither datacenter nor node contains a slash."""
    return f"{datacenter}/{node}/{service_id}"


def split_instance_key(key: str) -> tuple[str, str, str]:
    """Returns datacenter, node and service id. All three are empty for a malformed key."""
    parts = key.split("/", 2)
    return (parts[0], parts[1], parts[2]) if len(parts) == 3 else ("", "", "")


class TaggedAddress(NamedTuple):
    address: str
    port: int


@dataclass(frozen=True, slots=True)
class Upstream:
    """A destination that the application behind a proxy reaches on a local address."""

    destination_name: str
    local_bind_port: int = 0
    local_bind_address: str = ""  # "" is 127.0.0.1
    local_bind_socket_path: str = ""
    local_bind_socket_mode: str = ""  # octal digits; "" is 0600
    datacenter: str = ""
    destination_type: str = ""  # "" is "service"
    config_json: bytes = b""
    rest_json: bytes = b""  # other fields, such as MeshGateway
    destination_peer: str = ""
    destination_port: str = ""  # a name; "" is the default port
    destination_instance: str = ""  # an id; "" is any healthy instance

    @property
    def destination(self) -> str:
        """The destination's name: `orders` for a local service, or `orders@west` for a peer's."""
        return qualified(self.destination_name, self.destination_peer)

    @property
    def host(self) -> str:
        """The name behind the upstream's virtual address: a service, or an instance (`etcd/etcd-1`)."""
        return with_instance(self.destination, self.destination_instance)

    @property
    def name(self) -> str:
        """The upstream's host with its port name, such as `orders:grpc`. It is unique within one proxy."""
        return with_port(self.host, self.destination_port)

    @property
    def has_listener(self) -> bool:
        return bool(self.local_bind_port or self.local_bind_socket_path)


@dataclass(frozen=True, slots=True)
class Proxy:
    """A sidecar's local service and upstreams. A gateway uses only the JSON fields."""

    destination_service: str
    destination_service_id: str = ""
    local_address: str = ""  # the application's address; "" is 127.0.0.1
    local_port: int = 0
    local_socket_path: str = ""
    mode: str = ""
    config_json: bytes = b""
    upstreams: tuple[Upstream, ...] = ()
    rest_json: bytes = b""  # MeshGateway, TransparentProxy, and fields that Weft returns but does not use


@dataclass(frozen=True, slots=True)
class Service:
    node: str
    id: str
    name: str
    datacenter: str
    kind: str = ""  # "", CONNECT_PROXY or one of GATEWAY_KINDS
    tags: tuple[str, ...] = ()
    address: str = ""  # "" means the node's address
    port: int = 0
    socket_path: str = ""
    tagged_addresses: Mapping[str, TaggedAddress] = field(default_factory=dict)
    meta: Mapping[str, str] = field(default_factory=dict)
    weight_passing: int = 1
    weight_warning: int = 1
    enable_tag_override: bool = False
    connect_native: bool = False
    proxy: Proxy | None = None
    locality_json: bytes = b""
    ports: tuple[NamedPort, ...] = ()  # the default port is the one whose number is `port`
    indexes: Indexes = NO_INDEXES

    @property
    def instance_key(self) -> str:
        return instance_key(self.datacenter, self.node, self.id)

    @property
    def connects_to(self) -> str:
        """The service that a mesh connection to this instance reaches; "" when it is not in the mesh."""
        if self.proxy is not None and self.kind == CONNECT_PROXY:
            return self.proxy.destination_service
        return self.name if self.connect_native else ""

    @property
    def is_gateway(self) -> bool:
        return self.kind in GATEWAY_KINDS

    @property
    def entry(self) -> str:
        """What a machine's list must name to run the instance. No list can hold a text with a space."""
        if self.is_gateway:
            return gateway_entry(self.kind, self.name)
        service = self.connects_to or self.name
        is_usual = self.name in (service, service + SIDECAR_SUFFIX) and "/" not in service
        return service if is_usual else f"{self.name} for {service}"

    @property
    def is_transparent(self) -> bool:
        return self.proxy is not None and self.proxy.mode == TRANSPARENT

    @property
    def default_port_name(self) -> str:
        return next((port.name for port in self.ports if port.port == self.port), "")

    @property
    def application_id(self) -> str:
        return (self.proxy and self.proxy.destination_service_id) or self.id


def health_watch_keys(row: Service) -> tuple[WatchKey, ...]:
    if target := row.connects_to:
        return watch_service(row.name), watch_connect(target)
    if row.is_gateway:
        return watch_service(row.name), watch_kind(row.kind)
    return (watch_service(row.name),)


_UPSTREAM_FIELDS = tuple(Upstream.__dataclass_fields__)
_OLDER_UPSTREAMS = {lacks: msgspec.defstruct("Upstream", _UPSTREAM_FIELDS[:-lacks]) for lacks in (3, 2, 1)}
_StoredProxy = msgspec.defstruct("StoredProxy", tuple(Proxy.__dataclass_fields__))
_upstream_values = attrgetter(*_UPSTREAM_FIELDS)
_proxy_values = attrgetter(*Proxy.__dataclass_fields__)


def _stored_proxy(row: Proxy | None) -> object:
    """Returns the proxy for a snapshot. Empty last fields are omitted to keep the older formats."""
    if row is None or not row.upstreams:
        return row
    upstreams = [_stored_upstream(upstream) for upstream in row.upstreams]
    return msgspec.structs.replace(_StoredProxy(*_proxy_values(row)), upstreams=upstreams)


def _stored_upstream(row: Upstream) -> object:
    values = _upstream_values(row)
    return next(
        (
            older_type(*values[:-lacks])
            for lacks, older_type in _OLDER_UPSTREAMS.items()
            if not any(values[-lacks:])
        ),
        row,
    )


SERVICES: Table[Service] = Table(
    Layout(
        "service", Service, converted={"proxy": Converter(Proxy | None, _stored_proxy, lambda proxy: proxy)}
    ),
    place=2,
    key=("node", "id"),
    watches=lambda row: (watch_node(row.node), watch_instance(row.instance_key), *health_watch_keys(row)),
)
SERVICES_BY_NAME = SERVICES.index("name", "node", "id")
SERVICES_BY_CONNECT = SERVICES.index("connects_to", "node", "id", where="connects_to")
SERVICES_BY_KIND = SERVICES.index("kind", "node", "id", where="is_gateway")
SERVICES_WITH_PORTS = SERVICES.index("name", "node", "id", where="ports")

WATCH_SERVICES: WatchKey = ("services",)  # the set of service names and tags
watch_service: Watch = Watch("service", SERVICES_BY_NAME)  # a service's instances, their checks and nodes
watch_connect: Watch = Watch("connect", SERVICES_BY_CONNECT)  # a service's proxies and native instances
watch_kind: Watch = Watch("kind", SERVICES_BY_KIND)  # the gateways of one kind
watch_instance: Watch = Watch("instance", lambda state, key: get_instance(state, key))  # one instance


# Reads


def read_node(state: State, name: str) -> Read[tuple[Node, tuple[Service, ...]] | None]:
    row = state[NODES].get((name,))
    result = (row, tuple(state[SERVICES].prefix((name,)))) if row else None
    return state.read(result, watch_node(name))


def read_service_names(state: State) -> Read[dict[str, tuple[str, ...]]]:
    """Maps each service name to the sorted union of its instances' tags. The names are sorted too."""
    tags: dict[str, set[str]] = {}
    for row in state[SERVICES_BY_NAME].values():
        tags.setdefault(row.name, set()).update(under_own_name(row).tags)
    return state.read({name: tuple(sorted(union)) for name, union in tags.items()}, WATCH_SERVICES)


def get_instance(state: State, key: str) -> Service | None:
    datacenter, node, service_id = split_instance_key(key)
    row = state[SERVICES].get((node, service_id))
    return row if row and row.datacenter == datacenter else None


def sidecars_of(state: State, row: Service) -> Iterator[Service]:
    for other in state[SERVICES_BY_CONNECT].prefix((row.name, row.node)):
        if other.proxy and other.proxy.destination_service_id == row.id:
            yield other


# Changes


def _as_listed(row: Service) -> tuple[object, ...]:
    return row.name, row.tags, is_supervised_sidecar(row)


@on_put(SERVICES)
def _notify_name_list(draft: Draft, old: Service | None, row: Service) -> None:
    if not old or _as_listed(old) != _as_listed(row):
        draft.touched.add(WATCH_SERVICES)


@on_delete(SERVICES)
def _notify_on_delete(draft: Draft, row: Service) -> None:
    draft.touched.add(WATCH_SERVICES)


@on_put(NODES)
def _notify_on_node_change(draft: Draft, old: Node | None, node: Node) -> None:
    """Wakes the readers of the node's instances, because their results include the node and its address."""
    for row in draft.state[SERVICES].prefix((node.name,)):
        draft.touched.update(SERVICES.watches(row))


@on_delete(NODES)
def _delete_with_node(draft: Draft, node: Node) -> None:
    draft.delete(SERVICES, *draft.state[SERVICES].prefix((node.name,)))


# Validation


def validate_service_on(node: Node, row: Service) -> None:
    if row.node != node.name:
        raise InvalidCommand(f"Service {row.id[:64]!r}: belongs to another node")
    if row.datacenter != node.datacenter:
        raise InvalidCommand(f"Service {row.id[:64]!r}: belongs to another datacenter than its node")
    validate_service(row)


def validate_service(row: Service) -> None:
    rules.check_label("Service ID", row.id)
    rules.check_label("Service Name", row.name)
    validate_tags(row.tags)
    if row.kind or row.connect_native or row.address in rules.WILDCARDS:
        rules.check_address("Address", row.address)
    else:
        rules.check_listed_address("Address", row.address)
    rules.check_port("Port", row.port)
    if row.ports:
        is_plain = not (row.kind or row.connect_native or row.socket_path)
        refuse_unless(is_plain, "Ports: not with Kind, Connect.Native or SocketPath; give one Port")
        validate_ports(row.ports, row.port)
    rules.check_socket_path("SocketPath", row.socket_path)
    rules.check_tagged_addresses(row.tagged_addresses)
    rules.check_meta("Meta", row.meta)
    for status, weight in (("Passing", row.weight_passing), ("Warning", row.weight_warning)):
        if not 0 <= weight <= _WEIGHT_MAX:
            raise InvalidCommand(f"Weights.{status} {weight}: must be 0 to {_WEIGHT_MAX}")
    refuse_unless(row.weight_passing, "Weights.Passing: must be above 0")
    parse_object(row.locality_json, "Locality")
    if row.is_gateway:
        _validate_gateway(row)
    else:
        _validate_mesh_fields(row)


def _validate_gateway(row: Service) -> None:
    rules.check_name("Service Name", row.name)
    refuse_unless(not row.connect_native, "Connect.Native: a gateway cannot be native too; leave one out")
    for tag, tagged in row.tagged_addresses.items():
        rules.check_address(f"TaggedAddresses.{tag}", tagged.address)  # peers dial `wan`
    if row.kind in (MESH_GATEWAY, TERMINATING_GATEWAY):
        refuse_unless(row.port, f"Port: missing; a {row.kind} needs the port that sidecars connect to")
    if proxy := row.proxy:
        refuse_unless(
            proxy == Proxy("", config_json=proxy.config_json, rest_json=proxy.rest_json),
            "Proxy: a gateway has no destination, local service, mode or upstreams; give only Proxy.Config",
        )
        read_proxy(proxy.config_json, "Proxy.Config", is_gateway=True)
        parse_object(proxy.rest_json, "Proxy")


def _validate_mesh_fields(row: Service) -> None:
    if row.kind not in ("", CONNECT_PROXY):
        raise InvalidCommand(f"Kind {row.kind[:64]!r}: use {CONNECT_PROXY!r} or leave it out")
    if row.connect_native:
        rules.check_name("Service Name", row.name)
        refuse_unless(row.port, "Port: missing; a native service needs the port that its peers connect to")
        refuse_unless(row.kind == "", "Connect.Native: a proxy cannot be native too; leave one out")
    if row.kind == CONNECT_PROXY:
        refuse_unless(row.proxy, "Proxy: missing; a connect-proxy needs Proxy.DestinationServiceName")
        refuse_unless(row.port, "Port: missing; a connect-proxy needs the port that its peers connect to")
    if row.proxy:
        refuse_unless(row.kind == CONNECT_PROXY, f"Proxy: give Kind {CONNECT_PROXY!r} with it")
        _validate_proxy(row.proxy, row.datacenter, row.is_transparent)
        if row.is_transparent:
            _validate_transparent(row.proxy, row.port)


def _validate_proxy(row: Proxy, datacenter: str, is_transparent: bool) -> None:
    rules.check_name("Proxy.DestinationServiceName", row.destination_service)
    if row.destination_service_id:
        rules.check_label("Proxy.DestinationServiceID", row.destination_service_id)
    rules.check_address("Proxy.LocalServiceAddress", row.local_address)
    rules.check_port("Proxy.LocalServicePort", row.local_port)
    rules.check_socket_path("Proxy.LocalServiceSocketPath", row.local_socket_path)
    refuse_unless(
        is_transparent or row.mode in ("", "direct"),
        f"Proxy.Mode {row.mode[:64]!r}: use 'direct' or leave it out",
    )
    read_proxy(row.config_json, "Proxy.Config")
    parse_object(row.rest_json, "Proxy")
    refuse_unless(len(row.upstreams) <= UPSTREAMS_MAX, f"Proxy.Upstreams: more than {UPSTREAMS_MAX}")
    taken: set[tuple[str, object]] = set()
    for at, upstream in enumerate(row.upstreams):
        where = f"Proxy.Upstreams[{at}]"
        _validate_upstream(where, upstream, datacenter, is_transparent)
        bind = upstream.local_bind_socket_path or (bind_address(upstream), upstream.local_bind_port)
        binds = [("bind", bind)] if upstream.has_listener else []
        for claim in (("destination", upstream.name), *binds):
            refuse_unless(claim not in taken, f"{where}: {claim[0]} {claim[1]!r} is declared twice")
            taken.add(claim)


def _validate_transparent(row: Proxy, public_port: int) -> None:
    settings = read_transparent(row.rest_json)
    refuse_unless(
        settings.port
        not in (public_port, row.local_port, *(upstream.local_bind_port for upstream in row.upstreams)),
        f"Proxy.TransparentProxy.OutboundListenerPort {settings.port}: is in use here; give another",
    )
    declared = {upstream.name for upstream in row.upstreams}
    for destination in settings.addresses.values():
        if destination in declared:
            continue
        name, at, peer = destination.partition("@")
        rules.check_name("Proxy.TransparentProxy.Addresses", name)
        if at:
            check_peer_name(peer, "Proxy.TransparentProxy.Addresses")


def bind_address(row: Upstream) -> str:
    return "127.0.0.1" if row.local_bind_address in ("", "localhost") else row.local_bind_address


def _validate_upstream(where: str, row: Upstream, datacenter: str, is_transparent: bool) -> None:
    refuse_unless(
        row.destination_type in ("", "service"), f"{where}.DestinationType: only 'service' is supported"
    )
    rules.check_name(f"{where}.DestinationName", row.destination_name)
    if row.destination_port:
        check_port_name(f"{where}.DestinationPort", row.destination_port)
    if row.destination_instance:
        refuse_unless(is_nameable(row.destination_instance), f"{where}.DestinationInstance: {ID_HINT}")
        refuse_unless(
            not row.destination_peer, f"{where}: give either DestinationPeer or DestinationInstance"
        )
    if row.destination_peer:
        check_peer_name(row.destination_peer, f"{where}.DestinationPeer")
        refuse_unless(not row.datacenter, f"{where}: give either DestinationPeer or Datacenter")
    refuse_unless(
        row.datacenter in ("", datacenter),
        f"{where}.Datacenter {row.datacenter[:64]!r}: only this cluster's ({datacenter}) can be reached",
    )
    rules.check_port(f"{where}.LocalBindPort", row.local_bind_port)
    rules.check_socket_path(f"{where}.LocalBindSocketPath", row.local_bind_socket_path)
    refuse_unless(
        bool(row.local_bind_port) != bool(row.local_bind_socket_path)
        or (is_transparent and not row.has_listener),
        f"{where}: give either LocalBindPort or LocalBindSocketPath",
    )
    refuse_unless(
        _is_loopback(bind_address(row)),
        f"{where}.LocalBindAddress {row.local_bind_address[:64]!r}: must be a loopback address, "
        "else other machines could call as this service",
    )
    if row.local_bind_socket_mode:
        refuse_unless(
            _MODE.fullmatch(row.local_bind_socket_mode),
            f"{where}.LocalBindSocketMode {row.local_bind_socket_mode[:64]!r}: write octal, as 0600",
        )
    read_upstream(row.config_json, f"{where}.Config")
    parse_object(row.rest_json, where)


def _is_loopback(value: str) -> bool:
    return is_ip(value) and ipaddress.ip_address(value).is_loopback


# Protobuf

_NO_ADDRESSES: Mapping[str, TaggedAddress] = {}


def service_to_pb(row: Service) -> state_pb2.Service:
    return state_pb2.Service(
        node=row.node,
        id=row.id,
        name=row.name,
        kind=row.kind,
        tags=row.tags,
        address=row.address,
        port=row.port,
        socket_path=row.socket_path,
        tagged_addresses={
            name: state_pb2.TaggedAddress(address=tagged.address, port=tagged.port)
            for name, tagged in row.tagged_addresses.items()
        },
        meta=row.meta,
        weight_passing=row.weight_passing,
        weight_warning=row.weight_warning,
        enable_tag_override=row.enable_tag_override,
        connect_native=row.connect_native,
        proxy=_proxy_to_pb(row.proxy) if row.proxy else None,
        datacenter=row.datacenter,
        locality_json=row.locality_json,
        indexes=indexes_to_pb(row.indexes),
        ports=[state_pb2.NamedPort(name=port.name, port=port.port) for port in row.ports],
    )


def service_from_pb(row: state_pb2.Service) -> Service:
    text = interning.intern_str
    return Service(
        node=text(row.node),
        id=text(row.id),
        name=text(row.name),
        datacenter=text(row.datacenter),
        kind=text(row.kind),
        tags=interning.intern_tags(tuple(row.tags)),
        address=text(row.address),
        port=row.port,
        socket_path=row.socket_path,
        tagged_addresses=_tagged_from_pb(row) if row.tagged_addresses else _NO_ADDRESSES,
        meta=interning.intern_map(row.meta),
        weight_passing=row.weight_passing,
        weight_warning=row.weight_warning,
        enable_tag_override=row.enable_tag_override,
        connect_native=row.connect_native,
        proxy=_proxy_from_pb(row.proxy) if row.HasField("proxy") else None,
        locality_json=row.locality_json,
        indexes=interning.indexes(row.indexes.create, row.indexes.modify),
        ports=tuple(NamedPort(text(port.name), port.port) for port in row.ports),
    )


def _tagged_from_pb(row: state_pb2.Service) -> dict[str, TaggedAddress]:
    return {
        name: TaggedAddress(tagged.address, tagged.port)
        for name, tagged in sorted(row.tagged_addresses.items())
    }


def _proxy_to_pb(row: Proxy) -> state_pb2.Proxy:
    return state_pb2.Proxy(
        destination_service=row.destination_service,
        destination_service_id=row.destination_service_id,
        local_address=row.local_address,
        local_port=row.local_port,
        local_socket_path=row.local_socket_path,
        mode=row.mode,
        config_json=row.config_json,
        upstreams=[
            state_pb2.Upstream(**{name: getattr(upstream, name) for name in _UPSTREAM_FIELDS})
            for upstream in row.upstreams
        ],
        rest_json=row.rest_json,
    )


def _proxy_from_pb(row: state_pb2.Proxy) -> Proxy:
    return Proxy(
        destination_service=row.destination_service,
        destination_service_id=row.destination_service_id,
        local_address=row.local_address,
        local_port=row.local_port,
        local_socket_path=row.local_socket_path,
        mode=row.mode,
        config_json=row.config_json,
        upstreams=tuple(
            Upstream(**{name: getattr(upstream, name) for name in _UPSTREAM_FIELDS})
            for upstream in row.upstreams
        ),
        rest_json=row.rest_json,
    )
