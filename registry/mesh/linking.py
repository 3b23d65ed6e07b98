"""Joins one of our discovery chains with the routes that peers export.

If our route sends every request to a peer's service, the peer's routes replace our route. In every other case
(a route with conditions, a split, a fail-over list) only the peer's catch-all route is used, because two
routes' conditions cannot be combined.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.peering.v1.exports_pb2 import ExportedTarget
from weft.protocol.ports import split_port, with_port
from weft.proxy_rules.budget import PROXY_BUDGET, Cost, check_cost, cost_of
from weft.proxy_rules.routes import ALL, SPLITS_MAX
from weft.proxy_rules.values import Unusable

from ..discovery_chain.chain import Chain, ResolverNode, Side, Target, TargetRef
from .imports import Import
from .matching import PROTOCOLS
from .peer_denials import UNRESTRICTED, Barred, PeerAccess
from .peer_trust import Peers
from .peer_ways import MIRROR, SPLIT
from .ports import NO_PORTS, Ports, default_port_of, has_named_port, routes_for_port
from .routes import DEFAULT, compile_routes, default_target, set_splits

# The limits of fail-over lists and header edits that join ours and a peer's.
JOINED_FAILOVER_MAX = 32
JOINED_EDITS_MAX = 64
_DENIED_SUBSET = "denied-by-intention"


class PeerTarget(NamedTuple):
    """A target in a peer. `export` is None if the service is not imported; calls to it then fail at once."""

    target: Target
    export: ExportedTarget | None


@dataclass(frozen=True, slots=True)
class LinkedChain:
    chain: Chain
    protocol: pb.Protocol.ValueType
    routes: Sequence[pb.Route]
    failover: Mapping[str, Sequence[str]]  # the fail-over lists of our own targets, by id
    peer_targets: Mapping[str, PeerTarget]  # the targets in peers, by id
    cost: Cost  # the size of the routes, without their targets
    ports: Ports = NO_PORTS  # the named ports of the upstream's service
    leads_to: Sequence[str] = ("",)  # the ports that the routes lead to; each needs a copy of the targets
    barred: Sequence[Barred] = ()  # the ways into peers that the caller does not get
    checks: Sequence[pb.PeerCheck] = ()

    def for_port(self, port: str, ports: Ports, *, keeps_protocol: bool) -> LinkedChain:
        """Narrows the routes to those for `port`, which is one of `ports` or "" for the default port."""
        if not (port or ports or any(map(has_named_port, self.routes))):
            return self
        default = default_port_of(ports)
        routes = routes_for_port(self.routes, port, default)
        own = next(
            (named_port.protocol for named_port in ports if named_port.name == (port or default)),
            pb.PROTOCOL_UNSPECIFIED,
        )
        usual = self.protocol if port in ("", default) else pb.PROTOCOL_UNSPECIFIED
        return replace(
            self,
            protocol=self.protocol if keeps_protocol else own or usual,
            routes=routes,
            ports=ports,
            leads_to=sorted({split_port(route.splits[0].target)[1] for route in routes}),
        )


def link_chain(
    chain: Chain, imports: Mapping[str, Import], peers: Peers, access: PeerAccess = UNRESTRICTED
) -> LinkedChain:
    """Builds the chain's routes, merged with those of the imported services in `imports` (by target id).
    `access` says which ways into peers the caller may use.
    A chain that is too large for any proxy gets no routes, and a cost above every size budget."""
    try:
        return _Linker(chain, imports, peers, access).link()
    except Unusable:
        return LinkedChain(chain, PROTOCOLS[chain.protocol], (), {}, {}, PROXY_BUDGET.plus(PROXY_BUDGET))


class _Linker:
    def __init__(self, chain: Chain, imports: Mapping[str, Import], peers: Peers, access: PeerAccess) -> None:
        self._access = access
        self._barred = {(barred.way.by, barred.way.leg.id) for barred in access.barred}
        self._chain = chain
        self._all_imports = imports
        self._imports = {key: own for key, own in imports.items() if (SPLIT, key) not in self._barred}
        self._peers = peers
        self._peer_targets: dict[str, PeerTarget] = {}
        self._missing = {target.id for target in chain.peer_targets} - self._imports.keys()
        for key in self._missing:
            self._peer_targets[key] = PeerTarget(chain.targets[key], None)
        for key, imported in imports.items():
            via = chain.targets[key]
            for export in imported.targets.values():
                leg = TargetRef(export.target.service, export.target.subset, "", via.leg.peer)
                previous = self._peer_targets.get(leg.id)
                if not (previous and previous.export and previous.export.target.failover):
                    self._peer_targets[leg.id] = PeerTarget(Target(leg, via.entry), export)

    def link(self) -> LinkedChain:
        chain = self._chain
        routes = []
        spent = Cost()
        for route in self._link_routes():
            routes.append(route)
            check_cost(spent := spent.plus(Cost(route.ByteSize())), PROXY_BUDGET)
        nodes = (node for node in chain.nodes.values() if isinstance(node, ResolverNode))
        failover = {node.leg.id: self._flatten_failover(node) for node in nodes if node.failover}
        whole = self._imports.get(chain.start.removeprefix("resolver:"))
        protocol = whole.protocol if whole and not chain.protocol else PROTOCOLS[chain.protocol]
        peer_targets = self._reachable_targets(routes, failover)
        checks = self._link_checks(failover)
        cost = cost_of(routes).plus(Cost(sum(check.ByteSize() for check in checks)))
        barred = [barred for barred in self._access.barred if barred.way.leg.id in self._all_imports]
        return LinkedChain(
            chain, protocol, routes, failover, peer_targets, cost, barred=barred, checks=checks
        )

    def _link_checks(self, failover: Mapping[str, Sequence[str]]) -> list[pb.PeerCheck]:
        """Gives each check the targets that lead to its peer. A check without any is not needed."""
        checked: dict[bytes, set[str]] = {}
        for way, port, encoded in self._access.checked:
            if way.by == SPLIT:
                targets = list(self._imports[way.leg.id].targets) if way.leg.id in self._imports else []
            else:
                targets = [way.by] if self._peer_targets.keys() & failover[way.by] else []
            for target in targets:
                checked.setdefault(encoded, set()).add(with_port(target, port))
        checks = []
        for encoded, ids in checked.items():
            checks.append(pb.PeerCheck.FromString(encoded))
            checks[-1].targets.extend(sorted(ids))
        return checks

    def _link_routes(self) -> Iterator[pb.Route]:
        for route in compile_routes(self._chain):
            self._link_mirrors(route)
            whole = self._imports.get(route.splits[0].target) if len(route.splits) == 1 else None
            if whole and _is_catch_all(route) and not self._would_rewrite_checked(route, whole):
                yield from (_merge_routes(route, peer_route) for peer_route in whole.routes)
                return
            if any(
                split.target in self._peer_targets or split.target in self._imports for split in route.splits
            ):
                self._link_splits(route)
            for split in route.splits:
                if (SPLIT, split.target) in self._barred:
                    split.target = self._add_dead_end(self._chain.targets[split.target])
            yield route

    def _would_rewrite_checked(self, route: pb.Route, imported: Import) -> bool:
        """A proxy checks the path that it sends, and our permissions know nothing of a peer's rewrites."""
        ways = {(way.by, way.leg.id) for way, _, _ in self._access.checked}
        is_checked = (SPLIT, route.splits[0].target) in ways
        return is_checked and any(theirs.prefix_rewrite for theirs in imported.routes)

    def _is_usable(self, by: str, key: str) -> bool:
        """Whether the caller may get to the target by a mirror or by a fail-over."""
        is_there = key in self._all_imports or not self._chain.targets[key].leg.peer
        return is_there and (by, key) not in self._barred

    def _add_dead_end(self, denied: Target) -> str:
        """Returns the id of an empty target. Another upstream may share the denied one, and use it."""
        leg = denied.leg._replace(subset=_DENIED_SUBSET)
        self._peer_targets[leg.id] = PeerTarget(Target(leg, denied.entry), None)
        return leg.id

    def _link_mirrors(self, route: pb.Route) -> None:
        mirrors = [mirror for mirror in route.mirrors if self._is_usable(MIRROR, mirror.target)]
        route.ClearField("mirrors")
        for mirror in mirrors:
            imported = self._all_imports.get(mirror.target)
            target = default_target([_catch_all_route(imported)]) if imported else mirror.target
            route.mirrors.add(target=target, ppm=mirror.ppm)

    def _link_splits(self, route: pb.Route) -> None:
        """Replaces each split to an imported service by the splits of that service's catch-all route.
        If a peer's service is not imported, its share goes to the other splits."""
        ours = [split for split in route.splits if split.target not in self._missing] or list(route.splits)
        shares: list[tuple[float, pb.Split]] = []
        for split in ours:
            imported = self._imports.get(split.target)
            theirs = (
                _catch_all_route(imported).splits if imported else [pb.Split(weight=ALL, target=split.target)]
            )
            chosen = theirs if len(theirs) * len(ours) <= SPLITS_MAX else _heaviest_first(theirs)[:1]
            total = sum(peer_split.weight for peer_split in chosen)
            shares += [
                (split.weight * peer_split.weight / total, _merge_header_edits(split, peer_split))
                for peer_split in chosen
            ]
        set_splits(route, shares)

    def _flatten_failover(self, node: ResolverNode) -> list[str]:
        """Returns the fail-over target ids, including the fail-overs of imported targets.
        The list must be flat, because a sidecar does not follow the fail-overs of a fail-over target."""
        ids: list[str] = []
        keys = sorted(node.failover, key=self._distance) if node.nearest_first else node.failover
        for key in keys:
            if not self._is_usable(node.leg.id, key):
                continue
            imported = self._all_imports.get(key)
            if imported is None:
                ids.append(key)
            elif not node.group or node.group in imported.groups:
                first = [
                    split.target
                    for split in _heaviest_first(_catch_all_route(imported).splits)
                    if split.weight
                ]
                spare = [
                    other for target_id in first for other in imported.targets[target_id].target.failover
                ]
                ids += [*first, *spare][: max(1, JOINED_FAILOVER_MAX // len(node.failover))]
        unique = list(dict.fromkeys(ids))
        return unique[:JOINED_FAILOVER_MAX] if self._all_imports else unique

    def _distance(self, key: str) -> float:
        """The round trip in ms. Versions that a canary holds back come last, however near they are."""
        target = self._chain.targets[key]
        if target.side in (Side.NEW, Side.LOST):
            return math.inf
        peer = self._peers.get(target.leg.peer)
        return peer.peering.round_trip_ms if peer else -1

    def _reachable_targets(
        self, routes: Sequence[pb.Route], failover: Mapping[str, Sequence[str]]
    ) -> dict[str, PeerTarget]:
        waiting = [target_id for ids in failover.values() for target_id in ids]
        for route in routes:
            waiting += [
                *(split.target for split in route.splits),
                *(mirror.target for mirror in route.mirrors),
            ]
        reached: dict[str, PeerTarget] = {}
        while waiting:
            key = waiting.pop()
            if key not in reached and (target := self._peer_targets.get(key)):
                reached[key] = target
                waiting += target.export.target.failover if target.export else ()
        return reached


def _heaviest_first(splits: Sequence[pb.Split]) -> list[pb.Split]:
    return sorted(splits, key=lambda split: -split.weight)


def _is_catch_all(route: pb.Route) -> bool:
    matches_all = route.match in (pb.HttpMatch(), pb.HttpMatch(path_prefix="/"))
    return matches_all and not route.prefix_rewrite and not has_named_port(route)


def _catch_all_route(imported: Import) -> pb.Route:
    return next(filter(_is_catch_all, imported.routes), imported.routes[-1])


def _merge_routes(ours: pb.Route, theirs: pb.Route) -> pb.Route:
    """Returns the peer's route, overridden by our route's settings. Ours win because the callers are ours."""
    merged = deepcopy(theirs)
    merged.name = ours.name if theirs.name == DEFAULT else theirs.name
    merged.request_timeout_ms = ours.request_timeout_ms or theirs.request_timeout_ms
    merged.idle_timeout_ms = ours.idle_timeout_ms or theirs.idle_timeout_ms
    if ours.HasField("retry"):
        merged.retry.CopyFrom(ours.retry)
    if ours.HasField("sticky"):
        merged.sticky.CopyFrom(ours.sticky)
    merged.mirrors.extend(ours.mirrors)
    _add_edits(merged, ours)
    for split in merged.splits:
        _add_edits(split, ours.splits[0])
    return merged


def _merge_header_edits(ours: pb.Split, theirs: pb.Split) -> pb.Split:
    merged = deepcopy(theirs)
    _add_edits(merged, ours)
    return merged


def _add_edits(merged: pb.Route | pb.Split, ours: pb.Route | pb.Split) -> None:
    """Adds our header edits to the peer's. If the total exceeds a sidecar's limit, keeps only ours."""
    for edits, own in (
        (merged.request_headers, ours.request_headers),
        (merged.response_headers, ours.response_headers),
    ):
        if not own.ByteSize():
            continue
        for name in (*own.remove, *own.set):
            edits.set.pop(name, None)
            edits.add.pop(name, None)
        edits.MergeFrom(own)
        if len(edits.set) + len(edits.add) + len(edits.remove) > JOINED_EDITS_MAX:
            edits.CopyFrom(own)
