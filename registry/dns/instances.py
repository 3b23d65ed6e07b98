"""Caches each service's instances in the form that DNS answers need. Sans-IO.

A cache entry is valid until the service's watch index changes. It also holds the instances that the last
caller may read. That filtered list is reused only for the same Authorizer object.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import NamedTuple

from ..acl.access import Access
from ..acl.authorizer import Authorizer
from ..catalog.health import ServiceEntry, is_job, read_connect_nodes, read_service_nodes
from ..catalog.imported import read_imported
from ..catalog.named_ports import NamedPort
from ..catalog.state import WATCH_EVERYTHING, State
from ..catalog.tables.checks import CRITICAL, PASSING
from ..catalog.tables.imported_services import watch_imported
from ..catalog.tables.nodes import Node
from ..catalog.tables.services import watch_connect, watch_service
from ..mesh.gateways.ingress_bindings import exposed_services, read_ingress_nodes
from .limits import ADDRESS_CACHE_MAX, INSTANCE_CACHE_MAX
from .names import fold_case
from .records import SRV_HEAD, SRV_PRIORITY, HostAddress, encode_name, node_address, pack_ip, parse_host

_ADDR = b"addr"


class Host(NamedTuple):
    """The target of an SRV or NS record. `name` is in wire form, without the domain if `is_ours`."""

    name: bytes
    is_ours: bool

    def fqdn(self, domain: bytes) -> bytes:
        return self.name + domain if self.is_ours else self.name


class Instance(NamedTuple):
    """A service instance that is not critical, prepared for DNS answers.

    `host` is None if the instance has no valid DNS name.
    """

    node: str
    service: str
    tags: frozenset[bytes]
    is_passing: bool
    place: HostAddress
    srv: bytes
    host: Host | None
    # The same instance at its node's address. It is used if the instance's CNAME would point to itself.
    on_node: Instance | None = None
    ports: tuple[NamedPort, ...] = ()

    def with_port(self, port: int) -> Instance:
        priority, weight, _ = SRV_HEAD.unpack(self.srv)
        on_node = self.on_node and self.on_node.with_port(port)
        return self._replace(srv=SRV_HEAD.pack(priority, weight, port), on_node=on_node)


@dataclass(slots=True)
class _Entry:
    stamp: tuple[int, int]
    rows: list[Instance]
    may: Authorizer | None = None
    readable: list[Instance] | None = None


class Instances:
    def __init__(self) -> None:
        self._entries: dict[tuple[bool, str, str], _Entry] = {}
        self._count = 0

    def list_readable(
        self, state: State, name: str, may: Authorizer, *, in_mesh: bool = False
    ) -> list[Instance]:
        entry = self._get_entry(state, name, in_mesh)
        if entry.readable is None or entry.may is not may:
            entry.may = may
            entry.readable = [
                row
                for row in entry.rows
                if may.allows("node", row.node, Access.READ)
                and may.allows("service", row.service, Access.READ)
            ]
        return entry.readable

    def list_imported(self, state: State, peer: str, name: str, *, in_mesh: bool) -> list[Instance]:
        """Returns the instances of a peer's service. A caller may read all of them or none."""
        return self._get_entry(state, name, in_mesh, peer).rows

    def _get_entry(self, state: State, name: str, in_mesh: bool, peer: str = "") -> _Entry:
        key = watch_imported(peer, name) if peer else watch_connect(name) if in_mesh else watch_service(name)
        stamp = (state.index_of(key), state.index_of(WATCH_EVERYTHING))
        entry = self._entries.get((in_mesh, name, peer))
        if entry is None or entry.stamp != stamp:
            if peer:
                result = read_imported(state, peer, name, in_mesh=in_mesh)
            else:
                result = read_connect_nodes(state, name) if in_mesh else read_service_nodes(state, name)
            entry = _Entry(stamp, _healthy_instances(result.rows, peer))
            self._cache_entry((in_mesh, name, peer), entry)
        return entry

    def _cache_entry(self, key: tuple[bool, str, str], entry: _Entry) -> None:
        if old := self._entries.pop(key, None):
            self._count -= len(old.rows)
        if not entry.rows:
            return  # never cache an empty result, or unknown names would fill the cache without bound
        self._entries[key] = entry
        self._count += len(entry.rows)
        while self._count > INSTANCE_CACHE_MAX:
            self._count -= len(self._entries.pop(next(iter(self._entries))).rows)


def to_instances(rows: Iterable[ServiceEntry], peer: str = "") -> list[Instance]:
    """Converts catalog rows to DNS instances. It does not filter by health, which the caller has done."""
    return [_to_instance(row, row.status, peer) for row in rows]


def ingress_listeners(state: State, name: str) -> list[Instance]:
    rows = []
    for row in read_ingress_nodes(state, name).rows:
        behind = exposed_services(state, row.service.kind, row.service.name).rows
        ports = sorted(
            {listener.port for listener in behind if fold_case(listener.service) == fold_case(name)}
        )
        rows += [row._replace(service=replace(row.service, port=port)) for port in ports]
    return _healthy_instances(rows)


def _healthy_instances(entries: Iterable[ServiceEntry], peer: str = "") -> list[Instance]:
    rows = ((row, row.status) for row in entries if not is_job(row.service, row.checks))
    return [_to_instance(row, status, peer) for row, status in rows if status != CRITICAL]


def _to_instance(row: ServiceEntry, status: str, peer: str) -> Instance:
    service = row.service
    is_passing = status == PASSING
    tagged = {kind: tagged_address.address for kind, tagged_address in service.tagged_addresses.items()}
    where = parse_host(service.address, tagged) if service.address else node_address(row.node)
    weight = service.weight_passing if is_passing else service.weight_warning
    host: Host | None
    on_node = None
    if where.alias:
        host = Host(where.alias, is_ours=False)
        if service.address:
            on_node = _to_instance(row._replace(service=replace(service, address="")), status, peer)
    elif service.address:
        host = _hex_host(where.plain, _cluster_labels(service.datacenter, peer)) if where.plain else None
    else:
        host = node_host(row.node, peer)
    return Instance(
        row.node.name,
        service.name,
        frozenset(map(fold_case, service.tags)),
        is_passing,
        where,
        SRV_HEAD.pack(SRV_PRIORITY, weight, service.port),
        host,
        on_node,
        service.ports,
    )


def _cluster_labels(datacenter: str, peer: str) -> tuple[bytes, ...]:
    """A cluster's DNS labels: `DC`, or `PEER.peer`, because a peer's datacenter may be named like ours."""
    return (peer.encode(), b"peer") if peer else (datacenter.encode(),)


def node_host(node: Node, peer: str = "") -> Host | None:
    """Returns `NODE.node.DC`, or `HEX.addr.DC` if the node's name is too long for DNS."""
    cluster = _cluster_labels(node.datacenter, peer)
    labels = (*node.name.encode().split(b"."), b"node", *cluster)
    if name := _encode_relative_name(labels):
        return Host(name, is_ours=True)
    address = pack_ip(node.address)
    return _hex_host(address, cluster) if address else None


def _hex_host(address: bytes, cluster: tuple[bytes, ...]) -> Host | None:
    """Returns `HEX.addr.DC`, a name that encodes the address."""
    name = _encode_relative_name((address.hex().encode(), _ADDR, *cluster))
    return Host(name, is_ours=True) if name else None


_LONGEST = b"\x06consul\0"  # the longest of our domains


@lru_cache(ADDRESS_CACHE_MAX)
def _encode_relative_name(labels: tuple[bytes, ...]) -> bytes | None:
    whole = encode_name(labels, _LONGEST)
    return whole[: -len(_LONGEST)] if whole else None
