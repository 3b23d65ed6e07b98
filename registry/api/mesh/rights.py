"""What a token may know of a proxy's compiled view. Its sidecar is told all of it, by its own credential.

An upstream is shown to who may read the service, as its discovery chain is; an instance to who may read the
service and the node, as in health/service.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from weft.kernel.peers import qualified
from weft.pb.mesh.v1 import mesh_pb2 as pb

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.caller import ReadFilter
from ...acl.imports import may_read_imported
from ...mesh.endpoints import EndpointHealth
from ...mesh.view import View
from ..http import read_rights

Resources = Mapping[str, pb.Resource]


def readable(found: View, read_filter: ReadFilter) -> View:
    """The view without what the token may not read. The resources of `found` stay as they are."""
    upstreams = _kept_upstreams(found.resources, read_filter)
    targets = {it.id: qualified(it.service, it.peer) for it in _reached(found.resources, upstreams)}
    shown = {
        name: _endpoints(resource, targets[name.partition("/")[2]], read_filter)
        if resource.HasField("endpoints")
        else _linked(resource, read_filter)
        for name, resource in found.resources.items()
        if _is_kept(name, upstreams, targets) and read_filter.keep([name], _may_read_routes)
    }
    return replace(
        found,
        resources=shown,
        origins={key: said for key, said in found.origins.items() if _is_kept(key, upstreams, targets)},
        crossings={
            name: read_filter.keep(rows, lambda may, _: may_read_imported(may, "service", "node"))
            for name, rows in found.crossings.items()
            if name in upstreams
        },
        exports=read_filter.keep(found.exports, lambda may, _: may_read_imported(may, "service", "node")),
        standings={
            target: _standings(rows, targets[target], read_filter)
            for target, rows in found.standings.items()
            if target in targets
        },
    )


def _kept_upstreams(resources: Resources, read_filter: ReadFilter) -> dict[str, pb.Upstream]:
    named = {
        qualified(it.upstream.name, it.upstream.peer): it.upstream
        for it in resources.values()
        if it.HasField("upstream")
    }
    return {name: named[name] for name in read_filter.keep(named, read_rights.mesh_name)}


def _reached(resources: Resources, upstreams: Mapping[str, pb.Upstream]) -> Iterator[pb.Target]:
    """Targets that calls of these upstreams may come to."""
    waiting = [target for upstream in upstreams.values() for target in _named(upstream)]
    seen = {""}
    while waiting:
        target_id = waiting.pop()
        if target_id not in seen:
            seen.add(target_id)
            target = resources[f"target/{target_id}"].target
            waiting += target.failover
            yield target


def _named(upstream: pb.Upstream) -> Iterator[str]:
    yield upstream.default_target
    for route in upstream.routes:
        yield from (it.target for it in route.splits)
        yield from (it.target for it in route.mirrors)


def _is_kept(key: str, upstreams: Mapping[str, object], targets: Mapping[str, object]) -> bool:
    """Of a resource's name, or the name of what an origin is told of. The proxy's own side is told whole."""
    kind, _, name = key.partition("/")
    if kind in ("upstream", "route", "split"):
        return name.partition("/")[0] in upstreams
    return kind not in ("target", "endpoints", "use") or name in targets


def _endpoints(resource: pb.Resource, service: str, read_filter: ReadFilter) -> pb.Resource:
    def may_read(may: Authorizer, row: pb.Endpoint) -> bool:
        return _may_read(may, service, row.instance_key)

    made = pb.Resource()
    made.CopyFrom(resource)
    made.version = ""  # is a digest of what is left out too
    del made.endpoints.endpoints[:]
    made.endpoints.endpoints.extend(read_filter.keep(resource.endpoints.endpoints, may_read))
    if not made.endpoints.endpoints:
        del made.endpoints.gateways[:]
    return made


def _linked(resource: pb.Resource, read_filter: ReadFilter) -> pb.Resource:
    """An egress gateway has the intentions and the instances of each linked service."""
    if not resource.HasField("terminating_gateway"):
        return resource

    def may_read(may: Authorizer, it: pb.TerminatingGateway.Service) -> bool:
        name = it.target.service
        return read_rights.service_name(may, name) and may.allows_intention(name, Access.READ)

    made = pb.Resource(name=resource.name, terminating_gateway=resource.terminating_gateway)
    del made.terminating_gateway.services[:]
    made.terminating_gateway.services.extend(
        read_filter.keep(resource.terminating_gateway.services, may_read)
    )
    for it in made.terminating_gateway.services:
        kept = read_filter.keep(
            it.endpoints, lambda may, row: read_rights.instance_key(may, row.instance_key)
        )
        it.ClearField("endpoints")
        it.endpoints.extend(kept)
    return made


def _may_read_routes(may: Authorizer, name: str) -> bool:
    """A mesh gateway's routes to a service do not say on which nodes they end."""
    kind, _, service = name.partition("/")
    return kind != "sni-routes" or (
        read_rights.service_name(may, service) and may.allows_all("node", Access.READ)
    )


def _standings(rows: list[EndpointHealth], service: str, read_filter: ReadFilter) -> list[EndpointHealth]:
    return read_filter.keep(rows, lambda may, row: _may_read(may, service, row.instance_key))


def _may_read(may: Authorizer, service: str, instance_key: str) -> bool:
    return read_rights.mesh_name(may, service) and read_rights.instance_key(may, instance_key)
