"""The compiled view of a service's proxy, for people: what its sidecar is told, why, and who is left out."""

from collections.abc import Callable
from dataclasses import dataclass, field

from weft.kernel.peers import PEERING
from weft.pb.mesh.v1 import mesh_pb2 as pb

from ..catalog.state import State, WatchKey
from ..catalog.tables.services import SERVICES_BY_CONNECT
from ..errors import NotFound
from .compile import ALL_FEATURES, Features, ProxyCompiler
from .crossings import Crossing, crossings
from .endpoints import EndpointHealth, standings, subset_of
from .gateways.links import link_of
from .origins import Origins, add_imported_origins, denial_origins, inbound_origins, outbound_origins
from .outbound import Caller
from .settings import UpstreamSettings


@dataclass(frozen=True, slots=True)
class View:
    """Of the proxy of one instance. `others` are the keys of all proxies of the service."""

    instance_key: str
    others: tuple[str, ...]
    resources: dict[str, pb.Resource]
    origins: Origins
    standings: dict[str, list[EndpointHealth]]  # by target id
    keys: frozenset[WatchKey]  # all that it was made of
    crossings: dict[str, list[Crossing]] = field(default_factory=dict)  # by upstream


def view(
    state: State,
    compiler: ProxyCompiler,
    service: str,
    instance: str = "",
    reads: Callable[[str], bool] = lambda _node: True,
    features: Features = ALL_FEATURES,
) -> View:
    """`instance` is the id of the service's instance or of its proxy; "" is the first. `reads` says which
    nodes may be told of: an instance on another one is as if it were not there. Raises NotFound."""
    rows = (row for row in state[SERVICES_BY_CONNECT].prefix((service,)) if reads(row.node))
    proxies = [(row, row.proxy) for row in rows if row.proxy]
    wanted = [it for it in proxies if instance in ("", it[0].id, it[1].destination_service_id)]
    if not wanted:
        which = f"instance {instance[:128]!r} of service" if instance else "service"
        raise NotFound(f"{which} {service[:128]!r} has no sidecar; register it with Connect.SidecarService")
    row, proxy = wanted[0]
    made = View(
        row.instance_key,
        tuple(it.instance_key for it, _ in proxies),
        compiler.resources(state, row.instance_key, features),
        inbound_origins(state, service),
        {},
        compiler.depends(state, row.instance_key),
    )
    made.origins.update(denial_origins(made.resources["intentions"].intentions, service))
    if state.cluster:
        proxy = compiler.effective(state, row.instance_key, proxy, features)
        peers = compiler.peers(state, features)
        _trace(
            made, compiler, Caller(state, state.cluster, row.instance_key, proxy, peers, PEERING in features)
        )
    return made


def _trace(made: View, compiler: ProxyCompiler, caller: Caller) -> None:
    """Fills in what there is to say of each upstream."""
    state, told = caller.state, UpstreamSettings(caller.state, caller.proxy)
    for upstream, linked in compiler.outbound.fitted(caller, told).upstreams:
        name = upstream.destination
        if not upstream.destination_peer:
            made.origins.update(outbound_origins(state, caller.proxy, linked.chain))
        if found := crossings(caller, name, linked, told):
            made.crossings[name] = found
            add_imported_origins(made.origins, state, caller.proxy, name, linked)
        for target_id, target in linked.chain.targets.items():
            if target.leg.datacenter == caller.cluster.datacenter:
                made.standings[target_id] = standings(state, target.leg.service, subset_of(target))
                if link := link_of(state, target.leg.service):
                    too_old = "" if caller.knows_peering else ", which this sidecar is too old to use"
                    made.origins[f"target/{target_id}"].append(f"terminating-gateway/{link.gateway}{too_old}")
