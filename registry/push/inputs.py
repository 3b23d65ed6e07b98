"""Sans-IO. Separates what changes all the time, endpoints and revocations, from the rest of a configuration.

A service's watch keys fire at every change of an instance's health. So a proxy depends on facts instead:
values that are read once for all proxies, and that concern them only if they differ.
"""

from collections.abc import Callable, Collection, Hashable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from weft.kernel.peers import PEERING
from weft.pb.mesh.v1.mesh_pb2 import Resource

from ..catalog.state import State, WatchKey
from ..catalog.tables.config_entries import watch_config_entry
from ..catalog.tables.credentials import watch_credential
from ..catalog.tables.peer_trust import WATCH_PEER_TRUST
from ..catalog.tables.peerings import WATCH_PEERINGS
from ..catalog.tables.revocations import WATCH_REVOCATIONS
from ..catalog.tables.roots import WATCH_ROOTS
from ..catalog.tables.services import watch_connect, watch_service
from ..config_entries.service_defaults import ServiceDefaults
from ..mesh.compile import Features, ProxyCompiler, is_draining
from ..mesh.endpoints import has_instance
from ..mesh.gateways.links import WATCH_LINKS, link_of
from ..mesh.guards import authorizers_in, defaults_of
from ..mesh.outbound import Selection
from ..mesh.ports import ports_of

_TRUST_KEYS = (WATCH_REVOCATIONS, WATCH_PEER_TRUST, WATCH_PEERINGS, WATCH_ROOTS)


class Fact(NamedTuple):
    """`read(compiler, state, of)` can change only when one of `keys` fires."""

    read: Callable[[ProxyCompiler, State, Any], Any]
    of: Hashable
    keys: tuple[WatchKey, ...]
    is_unused: bool = False  # endpoints that its readers have not called yet


class Listed(NamedTuple):
    """The value of a fact that is a resource. `size_bytes` is what it takes of a proxy's budget."""

    resource: Resource
    size_bytes: int = 0


class Source(NamedTuple):
    """A resource that changes without a new compile. If `only_for` names upstreams, no others use it, and the
    application reaches them only through the transparent listener."""

    fact: Fact
    size_bytes: int = 0
    only_for: Collection[str] = ()


class Inputs(NamedTuple):
    """A proxy needs a new compile when one of `keys` fires, one of `facts` changes, or its `sources` have
    grown by more than `spare_bytes`."""

    keys: frozenset[WatchKey] = frozenset()
    facts: frozenset[Fact] = frozenset()
    sources: Mapping[str, Source] = {}
    spare_bytes: int = 0


def compiled(
    compiler: ProxyCompiler, state: State, key: str, features: Features
) -> tuple[dict[str, Resource], Inputs]:
    """Raises NotFound."""
    resources, outbound = compiler.compile(state, key, features)
    keys, row = compiler.depends(state, key) | {watch_credential(key)}, compiler.proxy_row(state, key)
    assert row and row.proxy  # it was compiled
    sources = {"revocations": Source(revocations(features & {PEERING}))}
    if row.is_gateway or outbound.spare_bytes < 0:  # the rest depends on the instances too
        return resources, Inputs(keys, sources=sources)
    own = row.proxy.destination_service
    frequent = {it for it in keys if it[0] in (watch_service.word, watch_connect.word)}
    facts = {PEERS, Fact(_instance, key, (watch_connect(own),)), *(outline(it[-1]) for it in frequent)}
    eager = {it.name for it in row.proxy.upstreams} | {
        it.upstream for it in authorizers_in(defaults_of(state, own))
    }
    for name, (selection, size_bytes, upstreams) in outbound.endpoints.items():
        sources[name] = Source(
            _endpoints_fact(selection), size_bytes, upstreams if eager.isdisjoint(upstreams) else ()
        )
    keys = keys - frequent - {WATCH_REVOCATIONS, WATCH_PEER_TRUST}
    return resources, Inputs(keys, frozenset(facts), sources, outbound.spare_bytes)


def revocations(features: Features) -> Fact:
    return Fact(_revocations, features, _TRUST_KEYS)


@lru_cache(16_384)
def outline(service: str) -> Fact:
    """All that a caller's compile reads of a service's instances, apart from their endpoints."""
    defaults = watch_config_entry(ServiceDefaults.KIND, service)
    return Fact(_outline, service, (watch_service(service), watch_connect(service), WATCH_LINKS, defaults))


@lru_cache(16_384)
def _endpoints_fact(selection: Selection) -> Fact:
    return Fact(_endpoints, selection, (watch_service(selection.service), watch_connect(selection.service)))


def _outline(_: ProxyCompiler, state: State, service: str) -> object:
    behind_gateway = link_of(state, service) and state.index_of(watch_service(service))
    return ports_of(state, service), has_instance(state, service), behind_gateway


def _instance(compiler: ProxyCompiler, state: State, key: str) -> object:
    row = compiler.proxy_row(state, key)
    return row and (row.id, is_draining(state, row))


def _endpoints(compiler: ProxyCompiler, state: State, selection: Selection) -> Listed:
    return Listed(*compiler.outbound.selected(state, selection))


def _revocations(compiler: ProxyCompiler, state: State, features: Features) -> Listed:
    return Listed(compiler.revocations(state, compiler.peers(state, features)))


def _peers(compiler: ProxyCompiler, state: State, _: None) -> object:
    return {name: list(it.trust.roots_der) for name, it in compiler.peers(state).items()}


PEERS = Fact(_peers, None, _TRUST_KEYS)
