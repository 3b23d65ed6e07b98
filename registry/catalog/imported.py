"""Reads imported services as nodes, services and checks. They never enter the local tables."""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from weft.answers.catalog import PreparedQueryService
from weft.pb.peering.v1.exports_pb2 import Instance
from weft.protocol.peers import qualified, split_qualified

from . import query_rows
from .health import ServiceEntry, read_connect_nodes, read_service_nodes
from .own_name import MARK
from .rows import Indexes, with_indexes, with_values
from .state import Read, Slot, State
from .table import Table
from .tables.checks import CHECKS, check_from_pb
from .tables.imported_services import IMPORTED_SERVICES, ImportedService, watch_imported
from .tables.nodes import NODES, Node, node_from_pb
from .tables.peerings import established_peer
from .tables.services import SERVICES, service_from_pb
from .tables.virtual_addresses import ADDRESSES, VirtualAddress
from .tree import Tree

Entries = tuple[ServiceEntry, ...]


def decode_instances(row: ImportedService) -> Entries:
    """Returns the imported instances and their proxies, with our log indexes in place of the peer's."""
    return tuple(_decode_instance(instance, row.indexes) for instance in row.decode().instances)


def _decode_instance(instance: Instance, indexes: Indexes) -> ServiceEntry:
    """Decodes an imported instance. Its checks get the service's tags, which the exporter omits if long."""
    service = with_indexes(service_from_pb(instance.service), indexes)
    checks = (
        with_values(
            check_from_pb(check), indexes=indexes, service_tags=service.tags if check.service_id else ()
        )
        for check in instance.checks
    )
    return ServiceEntry(with_indexes(node_from_pb(instance.node), indexes), service, tuple(checks))


def read_imported(state: State, peer: str, name: str, *, in_mesh: bool = False) -> Read[Entries]:
    """Reads the instances of a peer's service or, with `in_mesh`, the service's mesh endpoints."""
    row = state[IMPORTED_SERVICES].get((peer, name))
    entries = decode_instances(row) if row else ()
    matching = tuple(
        entry for entry in entries if (entry.service.connects_to if in_mesh else entry.service.name) == name
    )
    return state.read(matching, watch_imported(peer, name))


def read_qualified(state: State, key: str, *, in_mesh: bool = False) -> Read[Entries]:
    """Reads the instances of a local service (`orders`) or of a peer's service (`orders@west`)."""
    name, peer = split_qualified(key)
    if peer:
        return read_imported(state, peer, name, in_mesh=in_mesh)
    return read_connect_nodes(state, name) if in_mesh else read_service_nodes(state, name)


@dataclass(frozen=True, slots=True)
class Failover:
    """The result of a prepared query's failover. `tried` counts the targets that it asked."""

    tried: int
    peer: str = ""
    entries: Entries = ()


def fail_over(state: State, query: PreparedQueryService, datacenter: str) -> Failover:
    tried = 0
    for target in query["Failover"]["Targets"] or ():
        peer = target["Peer"]
        if established_peer(state, peer):
            tried += 1
            rows = read_imported(state, peer, query["Service"], in_mesh=query["Connect"]).rows
            if matching := tuple(row for row in rows if query_rows.matches(row, query)):
                return Failover(tried, peer, matching)
        elif target["Datacenter"] == datacenter:
            tried += 1
    return Failover(tried)


def peer_state(state: State, peer: str, entries: Iterable[ServiceEntry], nodes: Iterable[Node] = ()) -> State:
    """Builds a state from these rows and their virtual addresses, so that the ordinary reads work on it."""
    entries = tuple(entries)
    names = {entry.service.connects_to for entry in entries}
    addresses = ((name, state[ADDRESSES].get((qualified(name, peer),))) for name in names)
    return State(
        slots=_build_indexes(NODES, [*nodes, *(entry.node for entry in entries)])
        | _build_indexes(SERVICES, [entry.service for entry in entries])
        | _build_indexes(CHECKS, [check for entry in entries for check in entry.checks])
        | _build_indexes(ADDRESSES, [VirtualAddress(name, row.number) for name, row in addresses if row])
    )


def _build_indexes(table: Table[Any], rows: list[Any]) -> dict[Slot[Any], Any]:
    return {
        index: Tree.load(sorted({index.key(row): row for row in filter(index.predicate, rows)}.items()))
        for index in (table, *table.secondary)
    }


class DecodedImport:
    """One imported service. Its instances, node names and tags are each decoded on first use."""

    def __init__(self, row: ImportedService) -> None:
        self.row = row
        self._is_decoded = False

    def decode(self) -> int:
        """Fills all cached properties now. Returns the number of decoded instances, or 0 on later calls."""
        if self._is_decoded:
            return 0
        self._is_decoded = True
        return max(map(len, (self.entries, self.node_names, self.tags)))

    @cached_property
    def entries(self) -> Entries:
        return decode_instances(self.row)

    @cached_property
    def node_names(self) -> frozenset[str]:
        return frozenset(instance.node.name for instance in self.row.decode().instances)

    @cached_property
    def tags(self) -> dict[str, set[str]]:
        tags: dict[str, set[str]] = {}
        for instance in self.row.decode().instances:
            row = instance.service
            tags.setdefault(row.name, set()).update(() if row.proxy.config_json == MARK else row.tags)
        return tags


class _NameIndex:
    """Looks up imported services by a service or node name, ignoring case. An exact match wins."""

    def __init__(self, pairs: Iterable[tuple[str, DecodedImport]]) -> None:
        self.exact: dict[str, list[DecodedImport]] = {}
        for name, imported in pairs:
            self.exact.setdefault(name, []).append(imported)
        self._folded = {name.lower(): name for name in sorted(self.exact)}

    def find(self, spelling: str) -> tuple[str, list[DecodedImport]]:
        """Returns the name as the peer spells it, and the imported services in which the name occurs."""
        name = spelling if spelling in self.exact else self._folded.get(spelling.lower(), spelling)
        return name, self.exact.get(name, [])


class PeerCatalog:
    def __init__(self, imports: dict[str, DecodedImport]) -> None:
        self.imports = imports

    @cached_property
    def services(self) -> _NameIndex:
        return _NameIndex(
            (name, imported)
            for imported in self.imports.values()
            for name in {imported.row.name, *imported.tags}
        )

    @cached_property
    def nodes(self) -> _NameIndex:
        return _NameIndex(
            (name, imported) for imported in self.imports.values() for name in imported.node_names
        )

    def find_node(self, spelling: str) -> Node | None:
        name, imports = self.nodes.find(spelling)
        nodes = (entry.node for imported in imports for entry in imported.entries if entry.node.name == name)
        return next(nodes, None)


class PeerCatalogs:
    """Caches decoded imports across states, so that only a changed service is decoded again."""

    def __init__(self) -> None:
        self._cache: dict[str, tuple[Tree[ImportedService], PeerCatalog]] = {}

    def for_peer(self, state: State, peer: str) -> PeerCatalog:
        table = state[IMPORTED_SERVICES]
        cached_table, old = self._cache.get(peer) or (None, PeerCatalog({}))
        if cached_table is table:
            return old
        imports = {}
        for row in table.prefix((peer,)):
            cached = old.imports.get(row.name)
            imports[row.name] = cached if cached and cached.row is row else DecodedImport(row)
        catalog = old if imports == old.imports else PeerCatalog(imports)
        self._cache[peer] = table, catalog
        self._cache = {
            name: peer_catalog for name, peer_catalog in self._cache.items() if table.has_prefix((name,))
        }
        return catalog
