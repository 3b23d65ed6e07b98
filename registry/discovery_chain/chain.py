"""A compiled discovery chain: a graph of routers, splitters and resolvers whose leaves are targets."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from weft.protocol.instance_names import ONE_INSTANCE

from ..config_entries.canary import VERSION_KEY
from ..config_entries.matching import HashPolicy
from ..config_entries.routing import ServiceResolver, ServiceRoute, ServiceSplit, ServiceSplitter, Subset

CONNECT_TIMEOUT_MS = 5_000  # Consul's default
EntryKey = tuple[str, str]  # a config entry's kind and name


class TargetRef(NamedTuple):
    """The instances of a service or of one subset ("" means all), in a datacenter or a peer."""

    service: str
    subset: str
    datacenter: str  # empty if `peer` is set
    peer: str = ""

    @property
    def instance_id(self) -> str:
        return self.subset[1:] if self.subset.startswith(ONE_INSTANCE) else ""

    @property
    def id(self) -> str:
        """The id in Consul's format. Dots separate its parts, so dots in the service's name are escaped."""
        subset = f"{self.subset}." if self.subset else ""
        place = f"external.{self.peer}" if self.peer else self.datacenter
        return f"{subset}{escape_dots(self.service)}.default.default.{place}"


def escape_dots(service: str) -> str:
    return service.replace(".", "%2E")


class ChainRoute(NamedTuple):
    """One route of a router, and its `next` node. `route` is None for the final catch-all."""

    route: ServiceRoute | None
    next: str
    mirrors: tuple[str, ...] = ()  # target ids, in the order of the route's Mirrors


@dataclass(frozen=True, slots=True)
class RouterNode:
    name: str
    choices: tuple[ChainRoute, ...]


class ChainSplit(NamedTuple):
    split: ServiceSplit
    next: str


@dataclass(frozen=True, slots=True)
class SplitterNode:
    name: str
    shares: tuple[ChainSplit, ...]
    sticky: tuple[HashPolicy, ...]
    service: str
    kind: str = ServiceSplitter.KIND  # of the entry that has the weights


@dataclass(frozen=True, slots=True)
class ResolverNode:
    """Sends calls to the target `leg`. If it has no instances, uses the first `failover` target with some."""

    leg: TargetRef
    failover: tuple[str, ...]  # target ids
    entry: ServiceResolver | None  # None if the service has no service-resolver
    # The sameness group that `failover` was derived from. A peer is used only if its export names this group.
    group: str = ""
    nearest_first: bool = False

    @property
    def connect_timeout_ms(self) -> int:
        return (self.entry and self.entry.connect_timeout_ms) or CONNECT_TIMEOUT_MS


Node = RouterNode | SplitterNode | ResolverNode


@dataclass(frozen=True, slots=True, kw_only=True)
class Versions(Subset):
    """Those instances of a subset that have one of `versions`, or with `excludes`, none of them."""

    versions: tuple[str, ...]
    excludes: bool

    def has(self, version: str) -> bool:
        return (version in self.versions) != self.excludes

    @property
    def expression(self) -> str:
        joint, operator = (" and ", "!=") if self.excludes else (" or ", "==")
        own = joint.join(f'Service.Meta.{VERSION_KEY} {operator} "{version}"' for version in self.versions)
        return f"({self.filter}) and ({own})" if self.filter else own


class Side(Enum):
    """The part of its service that a target has in a canary of a version."""

    STABLE = auto()
    NEW = auto()
    LOST = auto()


@dataclass(frozen=True, slots=True)
class Target:
    """A target, with the service-resolver config entry that defines its subset and settings, if any.

    If a canary of a version has made it, `versions` replaces that subset.
    """

    leg: TargetRef
    entry: ServiceResolver | None
    versions: Versions | None = None
    side: Side | None = None

    @property
    def connect_timeout_ms(self) -> int:
        return (self.entry and self.entry.connect_timeout_ms) or CONNECT_TIMEOUT_MS


@dataclass(frozen=True, slots=True)
class Chain:
    """The discovery chain of one service. `protocol` is empty if no config entry declares it.
    `reads` names every config entry that the compiler looked up, whether or not it exists."""

    service: str
    datacenter: str
    protocol: str
    start: str
    nodes: Mapping[str, Node]
    targets: Mapping[str, Target]
    reads: frozenset[EntryKey]

    @property
    def is_default(self) -> bool:
        """Whether calls simply go to all instances of the service."""
        node = self.nodes[self.start]
        plain = TargetRef(self.service, "", self.datacenter)
        return (
            isinstance(node, ResolverNode) and node.entry is None and node.leg == plain and not node.failover
        )

    @property
    def services(self) -> frozenset[str]:
        """The services of this cluster that the chain can reach."""
        return frozenset(target.leg.service for target in self.targets.values() if not target.leg.peer)

    @property
    def peer_targets(self) -> list[TargetRef]:
        return [target.leg for target in self.targets.values() if target.leg.peer]
