"""Where calls of a service go: service-router, service-splitter, service-resolver."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

from weft.pb.mesh.v1.mesh_pb2 import Target
from weft.proxy_rules.routes import BODY_BYTES_MAX, RETRY_ON
from weft.proxy_rules.targets import CONNECT_TIMEOUT_MS_MAX

from ..filter.errors import InvalidFilter
from ..filter.expression import compile_filter
from ..filter.rows import HEALTH_ENTRY
from . import checks
from .affects import AT_CALLERS, ROUTES
from .entry import Entry
from .errors import InvalidEntry
from .fields import (
    absent_if_empty,
    duration,
    flag,
    integer,
    integers,
    nested,
    number,
    object_map,
    objects,
    port_name,
    tenancy,
    text,
    texts,
    unsupported,
)
from .matching import HashPolicy, HeaderEdits, Match
from .peer_name import check_peer_name
from .schema import refuse_unless

ROUTES_MAX = 256  # limited because a sidecar scans all routes for each request that misses its cache
RETRIES_MAX = 20
SEQUENTIAL = "sequential"
NEAREST_FIRST = "order-by-locality"


def _peer_field() -> Any:
    return absent_if_empty(text("Peer", "The peer that exports that service.", check=check_peer_name))


def _group_field(doc: str) -> Any:
    return absent_if_empty(text("SamenessGroup", doc, check=checks.group_name))


def _check_peer(path: str, peer: str, subset: str, datacenter: str = "") -> None:
    refuse_unless(
        not (peer and subset),
        path,
        "ServiceSubset",
        "cannot be combined with Peer: the peer chooses the subset",
    )
    refuse_unless(not (peer and datacenter), path, "Datacenter", "cannot be combined with Peer")


@dataclass(frozen=True, slots=True, kw_only=True)
class Mirror:
    """Sends copies of requests to a service, and ignores the responses."""

    service: str = text(
        "Service", "The service that gets the copy; this service by default.", check=checks.service_name
    )
    subset: str = text("ServiceSubset", "A subset of that service.", check=checks.subset_name)
    percent: float = number("Percent", "Share of requests to copy.", 0, 100, default=100.0)
    peer: str = _peer_field()

    def validate(self, path: str) -> None:
        _check_peer(path, self.peer, self.subset)


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryBackoff:
    base_ms: int = duration(
        "Base", "The wait before the first retry. It doubles with each retry, with full jitter."
    )
    max_ms: int = duration("Max", "The longest wait.")


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryBudget:
    """Limits both active and total retries to Percent of the requests. Min adds some for quiet routes."""

    percent: int = integer(
        "Percent",
        "Limits active retries to this share of active requests, and total retries to this share of all.",
        0,
        100,
        default=20,
    )
    minimum: int = integer(
        "Min", "Retries that are allowed at a time, and added to the total every 10s.", 0, 10_000, default=3
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class RouteDestination:
    service: str = text("Service", "The target service; this service by default.", check=checks.service_name)
    subset: str = text("ServiceSubset", "A subset of that service.", check=checks.subset_name)
    peer: str = _peer_field()
    port: str = port_name("A named port. By default, the route's port, or another service's default port.")
    prefix_rewrite: str = text(
        "PrefixRewrite", "Replaces the matched prefix or path.", check=checks.http_path
    )
    request_timeout_ms: int = duration(
        "RequestTimeout", "Time limit for the whole request, including retries."
    )
    idle_timeout_ms: int = duration("IdleTimeout", "Time limit with no data in either direction.")
    per_try_timeout_ms: int = duration("PerTryTimeout", "Time limit for one attempt.")
    num_retries: int = integer("NumRetries", "Attempts after the first.", 0, RETRIES_MAX)
    retry_on_connect_failure: bool = flag("RetryOnConnectFailure", "Short for RetryOn connect-failure.")
    retry_on_status_codes: tuple[int, ...] = integers(
        "RetryOnStatusCodes", "HTTP statuses that cause a retry.", 100, 599
    )
    retry_on: tuple[str, ...] = texts("RetryOn", "Failures that cause a retry.", choices=RETRY_ON)
    backoff: RetryBackoff | None = nested(
        "RetryBackoff", RetryBackoff, "The wait between retries. By default it doubles from 25ms up to 250ms."
    )
    budget: RetryBudget | None = nested(
        "RetryBudget",
        RetryBudget,
        "Limits active and total retries; by default to 20 percent of requests, plus 3 every 10s.",
    )
    retry_body_bytes: int = integer(
        "RetryBodyBytes",
        "The largest body that the sidecar buffers for a retry; 64 KiB by default.",
        0,
        BODY_BYTES_MAX,
    )
    sticky: tuple[HashPolicy, ...] = objects(
        "Sticky", HashPolicy, "Keeps a user on one side of a split.", maximum=8
    )
    mirrors: tuple[Mirror, ...] = objects(
        "Mirrors", Mirror, "Services that get copies of requests.", maximum=4
    )
    request_headers: HeaderEdits | None = nested("RequestHeaders", HeaderEdits, "Edits to request headers.")
    response_headers: HeaderEdits | None = nested(
        "ResponseHeaders", HeaderEdits, "Edits to response headers."
    )
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")

    def validate(self, path: str) -> None:
        _check_peer(path, self.peer, self.subset)

    @property
    def has_retries(self) -> bool:
        return bool(
            self.num_retries or self.retry_on_connect_failure or self.retry_on_status_codes or self.retry_on
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceRoute:
    port: str = port_name("The named port whose calls the route takes; the default port by default.")
    match: Match | None = nested("Match", Match, "The requests to match; all by default.")
    destination: RouteDestination | None = nested(
        "Destination", RouteDestination, "Where matching requests go; this service by default."
    )

    @property
    def has_named_port(self) -> bool:
        return bool(self.port or (self.destination and self.destination.port))

    def validate(self, path: str) -> None:
        http = self.match and self.match.http
        to = self.destination
        rewrites = bool(to and to.prefix_rewrite)
        refuse_unless(
            not rewrites or (http and (http.path_prefix or http.path_exact)),
            path, "Destination.PrefixRewrite", "needs Match.HTTP.PathPrefix or PathExact",
        )  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceRouter(Entry):
    """Routes requests to a service by path, header, query or method. The first matching route wins. Other
    requests go to the service itself."""

    KIND: ClassVar[str] = "service-router"
    IS_OF_SERVICE: ClassVar[bool] = True

    routes: Annotated[tuple[ServiceRoute, ...], ROUTES] = objects(
        "Routes", ServiceRoute, "Routes, tried in order.", maximum=ROUTES_MAX
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceSplit:
    weight: float = number("Weight", "Percent, in steps of 0.01.", 0, 100)
    service: str = text("Service", "The target service; this service by default.", check=checks.service_name)
    subset: str = text("ServiceSubset", "A subset of that service.", check=checks.subset_name)
    peer: str = _peer_field()
    request_headers: HeaderEdits | None = nested("RequestHeaders", HeaderEdits, "Edits to request headers.")
    response_headers: HeaderEdits | None = nested(
        "ResponseHeaders", HeaderEdits, "Edits to response headers."
    )
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")

    def validate(self, path: str) -> None:
        _check_peer(path, self.peer, self.subset)
        refuse_unless(
            abs(self.weight * 100 - self.hundredths) < 1e-6, path, "Weight", "must be a multiple of 0.01"
        )

    @property
    def hundredths(self) -> int:
        return round(self.weight * 100)


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceSplitter(Entry):
    """Splits calls of a service by weight."""

    KIND: ClassVar[str] = "service-splitter"
    IS_OF_SERVICE: ClassVar[bool] = True

    splits: Annotated[tuple[ServiceSplit, ...], ROUTES] = objects(
        "Splits", ServiceSplit, "Weights sum to 100."
    )
    sticky: Annotated[tuple[HashPolicy, ...], AT_CALLERS] = objects(
        "Sticky", HashPolicy, "Keeps a user on one side of the split.", maximum=8
    )

    def validate(self, path: str) -> None:
        refuse_unless(self.splits, path, "Splits", "is missing")
        total = sum(split.hundredths for split in self.splits)
        refuse_unless(
            total == 10_000, path, "Splits", f"the sum of all split weights must be 100, not {total / 100:g}"
        )
        legs = [(split.service or self.name, split.subset, split.peer) for split in self.splits]
        for at, leg in enumerate(legs):
            refuse_unless(
                leg not in legs[:at], path, f"Splits[{at}]", "names the same service and subset again"
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class Subset:
    filter: str = text(
        "Filter",
        "A filter on `Service`, `Node` and `Checks`, such as `Service.Meta.version == v2`. "
        "As in Consul, it reads the entries of `/v1/health/connect/NAME`, so `Service` is the sidecar's "
        "record. Select one instance with `Service.Proxy.DestinationServiceID == orders-1`, not by "
        "`Service.ID`.",
        maximum=4096,
    )
    only_passing: bool = flag("OnlyPassing", "Also excludes instances with a warning.")

    @property
    def expression(self) -> str:
        """All that selects the instances, as a filter. For display, and to notice a change."""
        return self.filter

    def validate(self, path: str) -> None:
        try:
            compile_filter(self.filter, HEALTH_ENTRY)
        except InvalidFilter as error:
            raise InvalidEntry(f"{path}.Filter", str(error)) from None


@dataclass(frozen=True, slots=True, kw_only=True)
class Redirect:
    service: str = text("Service", "The service that gets the calls instead.", check=checks.service_name)
    subset: str = text("ServiceSubset", "A subset of that service.", check=checks.subset_name)
    datacenter: str = text("Datacenter", "Must be empty or the local datacenter.", check=checks.service_name)
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")
    peer: str = _peer_field()
    sameness_group: str = _group_field("Sends calls to the nearest healthy member of this group.")

    def validate(self, path: str) -> None:
        place = self.subset or self.datacenter or self.peer
        refuse_unless(self.service or place or self.sameness_group, path, "", "is empty")
        refuse_unless(
            not (self.sameness_group and place),
            path,
            "SamenessGroup",
            "cannot be combined with ServiceSubset, Datacenter or Peer",
        )
        _check_peer(path, self.peer, self.subset, self.datacenter)
        refuse_unless(not self.subset or self.service, path, "ServiceSubset", "needs Service")


@dataclass(frozen=True, slots=True, kw_only=True)
class FailoverTarget:
    service: str = text("Service", "The target service; this service by default.", check=checks.service_name)
    subset: str = text("ServiceSubset", "A subset of that service.", check=checks.subset_name)
    datacenter: str = text(
        "Datacenter", "The target datacenter; the local one by default.", check=checks.service_name
    )
    namespace: None = tenancy("Namespace")
    partition: None = tenancy("Partition")
    peer: str = _peer_field()

    def validate(self, path: str) -> None:
        refuse_unless(self.service or self.subset or self.datacenter or self.peer, path, "", "is empty")
        _check_peer(path, self.peer, self.subset, self.datacenter)


@dataclass(frozen=True, slots=True, kw_only=True)
class FailoverPolicy:
    mode: str = text(
        "Mode",
        "`sequential` keeps the written order, and is the default for Targets. `order-by-locality` tries the "
        "cluster with the shortest round trip first, and is the default for sameness groups.",
        choices=(SEQUENTIAL, NEAREST_FIRST),
    )
    regions: None = unsupported("Regions", "clusters are ordered by their measured round-trip time")


@dataclass(frozen=True, slots=True, kw_only=True)
class Failover:
    """If a service has no instance left, calls go to the first target that has one."""

    service: str = text("Service", "The target service; this service by default.", check=checks.service_name)
    subset: str = text("ServiceSubset", "A subset of that service.", check=checks.subset_name)
    datacenters: tuple[str, ...] = texts(
        "Datacenters", "Datacenters, tried in order.", check=checks.service_name
    )
    targets: tuple[FailoverTarget, ...] = objects(
        "Targets", FailoverTarget, "Targets, tried in order. Not allowed with the fields above."
    )
    namespace: None = tenancy("Namespace")
    policy: FailoverPolicy | None = absent_if_empty(
        nested("Policy", FailoverPolicy, "The order of the targets.")
    )
    sameness_group: str = _group_field(
        "Fails over to the peers of this group. Of the targets above, only Service is allowed with it."
    )

    def validate(self, path: str) -> None:
        plain = self.service or self.subset or self.datacenters
        refuse_unless(
            plain or self.targets or self.sameness_group,
            path,
            "",
            "one of Service, ServiceSubset, Targets or Datacenters is required",
        )
        refuse_unless(
            not (plain and self.targets),
            path,
            "Targets",
            "cannot be combined with Service, ServiceSubset or Datacenters",
        )
        refuse_unless(
            not (self.sameness_group and (self.subset or self.datacenters or self.targets)),
            path, "SamenessGroup", "cannot be combined with ServiceSubset, Datacenters or Targets",
        )  # fmt: skip

    def expand_targets(self, service: str, datacenter: str) -> list[tuple[str, str, str, str]]:
        """Returns (service, subset, datacenter, peer) per failover target. Ignores the sameness group."""
        if self.targets:
            return [
                (target.service or service, target.subset, target.datacenter or datacenter, target.peer)
                for target in self.targets
            ]
        return [
            (self.service or service, self.subset, target_datacenter, "")
            for target_datacenter in self.datacenters or (datacenter,)
        ]


@dataclass(frozen=True, slots=True, kw_only=True)
class RingHashConfig:
    minimum: int = integer(
        "MinimumRingSize", "The ring's size at four instances. More is more even.", 0, 8_388_608
    )
    maximum: int = integer(
        "MaximumRingSize", "Limits each instance to a quarter of these points.", 0, 8_388_608
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class LeastRequestConfig:
    choice_count: int = integer("ChoiceCount", "Instances that are compared; 2 by default.", 0, 100)


# The load-balancing policies of `Target.Balance` in mesh.proto. Error messages list them in Consul's order.
_DECLARED = [name.removeprefix("BALANCE_").lower() for name, number in Target.Balance.items() if number]
POLICIES = tuple(dict.fromkeys(("random", "round_robin", *_DECLARED)))
HASHED_POLICIES = tuple(name for name in POLICIES if name.endswith("_hash") or name == "maglev")


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadBalancer:
    policy: str = text(
        "Policy",
        "How an instance is chosen; by default by its open requests and its latency.",
        choices=POLICIES,
    )
    ring_hash: RingHashConfig | None = nested("RingHashConfig", RingHashConfig, "Settings for `ring_hash`.")
    least_request: LeastRequestConfig | None = nested(
        "LeastRequestConfig", LeastRequestConfig, "Settings for `least_request`."
    )
    hash_policies: tuple[HashPolicy, ...] = objects(
        "HashPolicies", HashPolicy, f"The hash keys for `{'` and `'.join(HASHED_POLICIES)}`.", maximum=8
    )
    slow_start_ms: int = duration("SlowStart", "A new instance's weight rises over this time.", 3_600_000)

    def validate(self, path: str) -> None:
        is_hashed = self.policy in HASHED_POLICIES
        refuse_unless(
            is_hashed or not self.hash_policies,
            path,
            "HashPolicies",
            f"needs Policy {' or '.join(HASHED_POLICIES)}",
        )
        refuse_unless(
            not self.ring_hash or self.policy == "ring_hash", path, "RingHashConfig", "needs Policy ring_hash"
        )
        refuse_unless(
            not self.least_request or self.policy in ("", "least_request"),
            path, "LeastRequestConfig", "needs Policy least_request",
        )  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class PrioritizeByLocality:
    mode: str = text(
        "Mode",
        "`failover` prefers instances in the same zone, then in the same region.",
        choices=("none", "failover"),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceResolver(Entry):
    """Selects the instances that serve a service: subsets, redirects, fail-over, balancing."""

    KIND: ClassVar[str] = "service-resolver"
    IS_OF_SERVICE: ClassVar[bool] = True

    default_subset: Annotated[str, ROUTES] = text(
        "DefaultSubset", "The subset for calls that name none.", check=checks.subset_name
    )
    subsets: Annotated[Mapping[str, Subset], ROUTES] = object_map(
        "Subsets", Subset, "Named groups of instances.", check=checks.subset_name
    )
    redirect: Annotated[Redirect | None, ROUTES] = nested(
        "Redirect", Redirect, "Sends all calls to another target."
    )
    failover: Annotated[Mapping[str, Failover], ROUTES] = object_map(
        "Failover",
        Failover,
        "Failover targets per subset; `*` means any subset.",
        check=checks.subset_or_wildcard,
    )
    connect_timeout_ms: Annotated[int, AT_CALLERS] = duration(
        "ConnectTimeout", "Time limit for connecting; 5s by default.", CONNECT_TIMEOUT_MS_MAX
    )
    request_timeout_ms: Annotated[int, AT_CALLERS] = duration(
        "RequestTimeout", "Time limit for a request whose route sets none."
    )
    balancer: Annotated[LoadBalancer | None, AT_CALLERS] = nested(
        "LoadBalancer", LoadBalancer, "How callers balance their requests."
    )
    locality: Annotated[PrioritizeByLocality | None, AT_CALLERS] = nested(
        "PrioritizeByLocality", PrioritizeByLocality, "Prefers nearby instances."
    )

    def validate(self, path: str) -> None:
        refuse_unless(
            not self.default_subset or self.default_subset in self.subsets,
            path, "DefaultSubset", f"{self.default_subset!r} is not defined in Subsets",
        )  # fmt: skip
        for name in self.failover:
            refuse_unless(
                name == "*" or name in self.subsets, path, f'Failover["{name}"]', "is not defined in Subsets"
            )
        refuse_unless(
            not (self.redirect and self.failover), path, "Redirect", "cannot be combined with Failover"
        )
