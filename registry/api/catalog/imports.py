"""`?peer=` on catalog and health reads. The usual handlers run on the rows that the peer exports."""

import asyncio
from dataclasses import replace
from functools import partial
from typing import cast

from msgspec import structs

from ...acl.caller import UNRESTRICTED, Caller, ReadFilter
from ...acl.imports import may_read_imported
from ...catalog.imported import PeerCatalog, PeerCatalogs, decode_instances, peer_state
from ...catalog.state import State
from ...catalog.tables.imported_services import IMPORTED_SERVICES, watch_imported, watch_imports
from ...catalog.tables.peer_health import import_age_ms
from ...catalog.tables.peerings import established_peer
from ..http.handling import Dependencies, ReadHandler, ReadRequest, ReadResult, match_all, read_result
from ..http.route import PeerScope, Route
from .common_parameters import NODE_META

AGE_HEADER = "X-Weft-Peer-Age"
"""Milliseconds since the peer last confirmed the imported rows; 0 while the stream is live."""

ENTRIES_PER_STEP = 64
"""A read yields to the event loop after decoding this many imported instances (a few milliseconds)."""


class ImportReads:
    def __init__(self, parts: Dependencies) -> None:
        self._parts = parts
        self._catalogs = PeerCatalogs()

    async def route_for_peer(self, route: Route, peer: str, caller: Caller) -> Route:
        """Returns a copy of the route that reads the catalog imported from `peer`. If the read covers several
        services, this method first decodes the imported instances in batches. Decoding 10,000 instances at
        once would stall heartbeats."""
        scope = route.peer_scope
        assert scope is not None  # other routes refuse ?peer=
        if scope is not PeerScope.SERVICE and any(
            may_read_imported(caller.may, resource) for resource in ("service", "node")
        ):
            count = 0
            for imported in self._catalogs.for_peer(self._parts.log.view(), peer).imports.values():
                count += imported.decode()
                if count >= ENTRIES_PER_STEP:
                    count = 0
                    await asyncio.sleep(0)
        return replace(route, handler=partial(self._read, cast(ReadHandler, route.handler), scope, peer))

    def add_age_header(self, result: ReadResult, peer: str, caller: Caller) -> ReadResult:
        """Adds the age header. The handler cannot add it, because the handler's answers are cached."""
        state = self._parts.log.view()
        if not may_read_imported(caller.may, "service") or not established_peer(state, peer):
            return result
        age_ms = import_age_ms(state, peer, self._parts.writer.now_ms())
        return structs.replace(result, headers={AGE_HEADER: str(age_ms)})

    def _read(self, handler: ReadHandler, scope: PeerScope, peer: str, reading: ReadRequest) -> ReadResult:
        state = reading.state
        name = reading.name
        key = watch_imports(peer)
        only_names = (
            scope is PeerScope.NAMES and reading.matches is match_all and not NODE_META.of(reading.query)
        )
        needs = ("service",) if only_names else ("node",) if scope is PeerScope.NODES else ("service", "node")
        if not may_read_imported(reading.caller.may, *needs):
            reading.read_filter.has_filtered = True
            view = State()
        elif only_names:
            return read_result(state.read(None, key), _tags_by_service(self._catalogs.for_peer(state, peer)))
        elif scope is PeerScope.SERVICE and (row := state[IMPORTED_SERVICES].get((peer, name))):
            view = peer_state(state, peer, decode_instances(row))
            key = watch_imported(peer, name)
        else:
            name, view = self._peer_view(state, peer, scope, name)
        inner = structs.replace(
            reading, state=view, name=name, caller=UNRESTRICTED, read_filter=ReadFilter(UNRESTRICTED)
        )
        return read_result(state.read(None, key), handler(inner).body)

    def _peer_view(self, state: State, peer: str, scope: PeerScope, name: str) -> tuple[str, State]:
        """Returns the name as the peer spells it, and a state with the rows that the read needs."""
        catalog = self._catalogs.for_peer(state, peer)
        if scope is PeerScope.NODES:
            nodes = filter(None, map(catalog.find_node, catalog.nodes.exact))
            return name, peer_state(state, peer, (), nodes)
        imports = list(catalog.imports.values())
        if scope in (PeerScope.SERVICE, PeerScope.NODE):
            name, imports = (catalog.services if scope is PeerScope.SERVICE else catalog.nodes).find(name)
        entries = (entry for imported in imports for entry in imported.entries)
        if scope is PeerScope.NODE:
            entries = (entry for entry in entries if entry.node.name == name)
        return name, peer_state(state, peer, entries)


def _tags_by_service(catalog: PeerCatalog) -> dict[str, list[str]]:
    tags: dict[str, set[str]] = {}
    for imported in catalog.imports.values():
        for name, more in imported.tags.items():
            tags.setdefault(name, set()).update(more)
    return {name: sorted(tags[name]) for name in sorted(tags)}
