"""The endpoints of a target's cluster. Fail-over targets and distant localities become lower priorities."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from itertools import cycle
from typing import NamedTuple

from google.protobuf.struct_pb2 import Struct, Value

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3 import core_pb2
from weft.pb.vendor.envoy.v3.endpoint_pb2 import ClusterLoadAssignment, Endpoint, LbEndpoint

from ..catalog.rules import is_ip
from .context import Context
from .messages import address, uint

HASHING = (pb.Target.BALANCE_RING_HASH, pb.Target.BALANCE_MAGLEV)
# Envoy multiplies a priority's share of healthy endpoints by this percentage.
PROPORTIONAL, UNTIL_THE_LAST = 100, 1_000_000


class Host(NamedTuple):
    """An address that a cluster dials."""

    target: pb.Target
    endpoint: pb.Endpoint
    rank: tuple[int, int]  # the target's place in the fail-over list, then the distance

    @property
    def handshake(self) -> str:
        """Hosts with the same text share their TLS settings."""
        return f"{self.target.spiffe_id} {self.endpoint.sni}".rstrip()

    @property
    def label(self) -> Struct:
        """Selects the host's TLS settings in Envoy."""
        return Struct(fields={"handshake": Value(string_value=self.handshake)})


def with_failover(context: Context, target: pb.Target) -> list[pb.Target]:
    return [context.targets[it] for it in dict.fromkeys((target.id, *target.failover))]


def hosts_of(context: Context, target: pb.Target) -> list[Host]:
    """A cluster may hold an address only once. Its first healthy use wins."""
    hosts = [
        Host(member, endpoint, (at, _distance(context.proxy.locality, member, endpoint)))
        for at, member in enumerate(with_failover(context, target))
        for endpoint in (_for_envoy if context.is_envoy else _for_grpc)(context, member)
    ]
    unique: dict[tuple[str, int], Host] = {}
    for host in sorted(hosts, key=lambda it: not it.endpoint.healthy):
        if "%" in host.endpoint.address:  # Envoy would refuse the whole list
            context.note(f"target {host.target.id}", "leaves out instances whose IPv6 address has a zone")
            continue
        unique.setdefault((host.endpoint.address, host.endpoint.port), host)
    return list(unique.values())


def _distance(here: pb.Locality, target: pb.Target, endpoint: pb.Endpoint) -> int:
    if not target.prioritize_by_locality or not (here.region or here.zone) or endpoint.locality == here:
        return 0
    return 1 if endpoint.locality.region == here.region else 2


def _for_envoy(context: Context, target: pb.Target) -> Iterator[pb.Endpoint]:
    """The SNI names an instance to a gateway, and Envoy has one SNI for each address.

    So each gateway leads to one instance. A rendezvous hash spreads the callers over the instances.
    """
    said = context.endpoints[target.id]
    if not said.gateways:
        yield from said.endpoints
        return
    caller = context.proxy.instance_key
    healthy = [it for it in said.endpoints if it.healthy]
    healthy.sort(key=lambda it: blake2b(f"{caller} {it.instance_key}".encode()).digest())
    if len(healthy) > len(said.gateways):
        context.note(f"target {target.id}", "uses only one instance for each mesh gateway")
    for gateway, instance in zip(said.gateways, cycle(healthy)):
        yield pb.Endpoint(
            address=gateway.address, port=gateway.port, healthy=gateway.healthy, sni=instance.sni
        )


def _for_grpc(context: Context, target: pb.Target) -> Iterator[pb.Endpoint]:
    subject, endpoints = f"target {target.id}", context.endpoints[target.id].endpoints
    if target.peer or any(it.sni for it in endpoints):
        context.note(subject, "cannot call a peer or an egress gateway; use a sidecar")
        return
    for endpoint in endpoints:
        if not is_ip(endpoint.address):
            context.note(subject, "leaves out instances with a host name; register their IP addresses")
        elif endpoint.healthy:
            yield endpoint


def assignment(context: Context, target: pb.Target, hosts: Sequence[Host]) -> ClusterLoadAssignment:
    """gRPC weighs endpoints only on a ring. Otherwise, the endpoints of each weight form a locality."""
    by_weight = not context.is_envoy and target.balance not in HASHING
    groups = defaultdict(list)
    for host in hosts:
        groups[host.rank, host.endpoint.weight if by_weight else 0].append(_endpoint(context, target, host))
    priorities = sorted({rank for rank, _ in groups})
    made = ClusterLoadAssignment(cluster_name=target.id)
    made.policy.overprovisioning_factor.value = (
        PROPORTIONAL if target.proportional_failover else UNTIL_THE_LAST
    )
    for (rank, weight), endpoints in sorted(groups.items()):
        made.endpoints.add(
            locality=core_pb2.Locality(sub_zone="-".join(map(str, (*rank, weight)))),
            priority=priorities.index(rank),
            load_balancing_weight=uint(weight * len(endpoints) or 1),
            lb_endpoints=endpoints,
        )
    return made


def _endpoint(context: Context, target: pb.Target, host: Host) -> LbEndpoint:
    said = host.endpoint
    made = LbEndpoint(
        endpoint=Endpoint(address=address(said.address, said.port)),
        health_status=core_pb2.HEALTHY if said.healthy else core_pb2.UNHEALTHY,
        load_balancing_weight=uint(said.weight),
    )
    if context.is_envoy and host.handshake != target.spiffe_id:
        made.metadata.filter_metadata["envoy.transport_socket_match"].CopyFrom(host.label)
    return made
