"""The frozen configuration of mesh and egress gateways."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from .snapshot import Address, Inbound, Role, Target

SERVERS = "consul"  # the destination name of peering streams; no exported service can have it


class Hop(NamedTuple):
    address: Address
    healthy: bool = True
    is_shared: bool = False  # whether the address belongs to a load balancer


class SniRoute(NamedTuple):
    """`destination` is an exported service, a peer or SERVERS. Any of `hops` leads there."""

    destination: str
    hops: tuple[Hop, ...]


@dataclass(frozen=True, slots=True)
class MeshGateway(Role):
    """The inside listener leads only to `peers` and `tunnels`, and the outside listener only to `ours`."""

    outside: Address | None
    peers: Mapping[str, SniRoute]  # keyed by the SNI without its first label
    tunnels: Mapping[str, SniRoute]  # to the servers of peers, by the host of a CONNECT
    ours: Mapping[str, SniRoute]  # by SNI: exported instances and targets, and the peering service
    exported: frozenset[str]


class OutsideTls(NamedTuple):
    """TLS to a service outside the mesh. Files are local. `server_name` defaults to the endpoint's host."""

    ca_file: str
    cert_file: str
    key_file: str
    server_name: str


@dataclass(frozen=True, slots=True)
class LinkedService:
    """A service outside the mesh, or a subset of one. `target` has the instances that may be reached."""

    inbound: Inbound
    target: Target
    forbidden: frozenset[Address]  # instances that the allow-list does not admit
    tls: OutsideTls | None
    authority: bytes  # empty keeps the request's authority

    @property
    def is_forbidden(self) -> bool:
        """Whether the allow-list leaves no instance."""
        return bool(self.forbidden) and not self.target.instances


@dataclass(frozen=True, slots=True)
class EgressGateway(Role):
    services: Mapping[str, LinkedService]  # by SNI
    workers: int = 1

    def share(self, workers: int) -> Role:
        return replace(self, workers=workers)
