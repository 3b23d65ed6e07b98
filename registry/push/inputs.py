"""Separates what changes all the time, endpoints and revocations, from the rest of a configuration. Sans-IO.

A service's watch keys fire at every change of an instance's health. So a proxy depends on facts instead:
values that are read once for all proxies, and that concern them only if they differ.
"""

from collections.abc import Callable, Collection, Hashable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from weft.pb.mesh.v1.mesh_pb2 import Resource
from weft.protocol.features import ROWS
from weft.protocol.ports import without_port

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
from ..mesh.gateways.egress_links import WATCH_LINKS, find_egress_link
from ..mesh.guards import all_authorizers, defaults_of
from ..mesh.outbound import Selection
from ..mesh.ports import ports_of

_TRUST_KEYS = (WATCH_REVOCATIONS, WATCH_PEER_TRUST, WATCH_PEERINGS, WATCH_ROOTS)


class Fact(NamedTuple):
    """A value that is derived from the catalog once, and shared by all proxies that depend on it.

    `read(compiler, state, of)` computes it. It can change only when one of the watch `keys` fires.
    """

    read: Callable[[ProxyCompiler, State, Any], Any]
    of: Hashable
    keys: tuple[WatchKey, ...]
    is_unused: bool = False  # endpoints that its readers have not called yet


class SizedResource(NamedTuple):
    """A resource, and the bytes that it counts towards the size limit of a proxy's configuration."""

    resource: Resource
    size_bytes: int = 0


class Source(NamedTuple):
    """A resource, such as an endpoint list, that is updated without recompiling the proxy's configuration.

    If `only_for` names upstreams, no others use the resource, and the application reaches them only through
    the transparent listener.
    """

    fact: Fact
    size_bytes: int = 0
    only_for: Collection[str] = ()


class Inputs(NamedTuple):
    """The parts of the catalog on which a proxy's compiled configuration depends.

    The proxy needs a new compile when one of the watch `keys` fires, one of `facts` changes, or its `sources`
    have grown by more than `spare_bytes`.
    """

    keys: tuple[WatchKey, ...] = ()
    facts: tuple[Fact, ...] = ()
    sources: Mapping[str, Source] = {}
    spare_bytes: int = 0


def compile_with_inputs(
    compiler: ProxyCompiler, state: State, key: str, features: Features
) -> tuple[dict[str, Resource], Inputs]:
    """Compiles a proxy's resources, and returns them by name with what they depend on. Raises NotFound."""
    resources, outbound = compiler.compile(state, key, features)
    keys = compiler.watch_keys(state, key) | {watch_credential(key)}
    row = compiler.proxy_row(state, key)
    assert row and row.proxy  # it was compiled
    sources = {"revocations": Source(REVOCATIONS)}
    if row.is_gateway or outbound.spare_bytes < 0:  # the rest depends on the instances too
        return resources, Inputs(tuple(map(_shared, keys)), sources=sources)
    own = row.proxy.destination_service
    frequent = {watch_key for watch_key in keys if watch_key[0] in (watch_service.word, watch_connect.word)}
    facts = {PEERS, Fact(_read_instance, key, (watch_connect(own),))}
    facts.update(service_summary_fact(watch_key[-1]) for watch_key in frequent)
    eager = {upstream.name for upstream in row.proxy.upstreams}
    eager |= {authorizer.upstream for authorizer in all_authorizers(defaults_of(state, own))}
    for name, (selection, size_bytes, upstreams) in outbound.endpoints.items():
        is_lazy = eager.isdisjoint(upstreams) and (
            ROWS not in features or eager.isdisjoint(map(without_port, upstreams))
        )
        sources[name] = Source(_endpoints_fact(selection), size_bytes, upstreams if is_lazy else ())
    keys = keys - frequent - {WATCH_REVOCATIONS, WATCH_PEER_TRUST}
    return resources, Inputs(tuple(map(_shared, keys)), tuple(facts), sources, outbound.spare_bytes)


@lru_cache(65_536)
def _shared(key: WatchKey) -> WatchKey:
    """Returns one object for equal keys, because most keys of a proxy are those of many others too."""
    return key


@lru_cache(16_384)
def service_summary_fact(service: str) -> Fact:
    """Returns the `Fact` that summarises a service for its callers' configuration, without its endpoints.

    The summary covers the service's ports, whether it has an instance, and its link to an egress gateway.
    """
    defaults = watch_config_entry(ServiceDefaults.KIND, service)
    keys = (watch_service(service), watch_connect(service), WATCH_LINKS, defaults)
    return Fact(_read_service_summary, service, keys)


@lru_cache(16_384)
def _endpoints_fact(selection: Selection) -> Fact:
    keys = (watch_service(selection.service), watch_connect(selection.service))
    return Fact(_read_endpoints, selection, keys)


def _read_service_summary(_: ProxyCompiler, state: State, service: str) -> object:
    behind_gateway = find_egress_link(state, service) and state.index_of(watch_service(service))
    return ports_of(state, service), has_instance(state, service), behind_gateway


def _read_instance(compiler: ProxyCompiler, state: State, key: str) -> object:
    row = compiler.proxy_row(state, key)
    return row and (row.id, is_draining(state, row))


def _read_endpoints(compiler: ProxyCompiler, state: State, selection: Selection) -> SizedResource:
    return SizedResource(*compiler.outbound.select_endpoints(state, selection))


def _read_revocations(compiler: ProxyCompiler, state: State, _: None) -> SizedResource:
    return SizedResource(compiler.revocations(state, compiler.peers(state)))


def _read_peer_roots(compiler: ProxyCompiler, state: State, _: None) -> object:
    return {name: list(peer.trust.roots_der) for name, peer in compiler.peers(state).items()}


REVOCATIONS = Fact(_read_revocations, None, _TRUST_KEYS)
PEERS = Fact(_read_peer_roots, None, _TRUST_KEYS)
