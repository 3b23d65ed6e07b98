"""The frozen configuration of mesh and egress gateways."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from .snapshot import Address, Inbound, Role, Target


class Hop(NamedTuple):
    address: Address
    healthy: bool = True


class SniRoute(NamedTuple):
    """`destination` is an exported service or a peer. Any of `hops` leads there."""

    destination: str
    hops: tuple[Hop, ...]


@dataclass(frozen=True, slots=True)
class MeshGateway(Role):
    """The inside listener leads to `peers`, and the outside listener to `instances` (trap 40)."""

    outside: Address | None
    peers: Mapping[str, SniRoute]  # by what follows the SNI's first label
    instances: Mapping[str, SniRoute]  # by SNI
    exported: frozenset[str]


class OutsideTls(NamedTuple):
    """Paths on this machine. An empty `server_name` stands for the endpoint's host."""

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
    authority: bytes  # b"": that of the request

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
