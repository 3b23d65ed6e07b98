"""Compiles config entries into a chain."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import cast

from weft.protocol.instance_names import ONE_INSTANCE

from ..config_entries.canary import ServiceCanary
from ..config_entries.entry import Entry
from ..config_entries.routing import (
    NEAREST_FIRST,
    Failover,
    Redirect,
    ServiceResolver,
    ServiceRouter,
    ServiceSplit,
    ServiceSplitter,
)
from ..config_entries.sameness import SamenessGroup
from ..config_entries.service_defaults import ProxyDefaults, ServiceDefaults
from ..errors import ImpossibleChain, MissingResolver
from .chain import (
    Chain,
    ChainRoute,
    ChainSplit,
    EntryKey,
    Node,
    ResolverNode,
    RouterNode,
    SplitterNode,
    Target,
    TargetRef,
    escape_dots,
)
from .version_targets import default_leg, divide

Lookup = Callable[[str, str], Entry | None]
"""Looks up a config entry by kind and name."""

TCP = "tcp"
DEPTH_MAX = 32  # the most nested splitters or consecutive redirects; bounds the compiler's recursion


def compile_chain(
    service: str,
    datacenter: str,
    lookup: Lookup,
    *,
    protocol: str = "",
    groups: Sequence[SamenessGroup] = (),
    with_canaries: bool = True,
) -> Chain:
    """Builds the service's discovery chain. Raises ImpossibleChain (in Consul's words) on a conflict.
    `protocol` overrides the configured protocol. `groups` lists all sameness groups. A group never causes
    ImpossibleChain, and is not recorded in `Chain.reads`. Nor does a canary cause it."""

    def users_entries(kind: str, name: str) -> Entry | None:
        return None if kind == ServiceCanary.KIND else lookup(kind, name)

    return _Compiler(
        service, datacenter, lookup if with_canaries else users_entries, protocol, groups
    ).compile()


def peer_chain(service: str, peer: str, datacenter: str, protocol: str = "") -> Chain:
    """The chain of an upstream in a peer. Our config entries do not apply to a peer's service."""
    leg = TargetRef(service, "", "", peer)
    start = f"resolver:{leg.id}"
    nodes = {start: ResolverNode(leg, (), None)}
    targets = {leg.id: Target(leg, None)}
    return Chain(service, datacenter, protocol, start, nodes, targets, frozenset())


def instance_chain(service: str, instance_id: str, datacenter: str, lookup: Lookup, protocol: str) -> Chain:
    """Builds the discovery chain of an upstream that names one instance of a service.

    Routers, splitters and resolvers do not apply, as they could lead to another instance.
    """
    leg = TargetRef(service, ONE_INSTANCE + instance_id, datacenter)
    start = f"resolver:{leg.id}"
    protocol = protocol or declared_protocol(service, lookup)
    reads = frozenset(((ServiceDefaults.KIND, service), (ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME)))
    nodes = {start: ResolverNode(leg, (), None)}
    targets = {leg.id: Target(leg, None)}
    return Chain(service, datacenter, protocol, start, nodes, targets, reads)


def declared_protocol(service: str, lookup: Lookup) -> str:
    own = lookup(ServiceDefaults.KIND, service)
    if isinstance(own, ServiceDefaults) and own.protocol:
        return own.protocol
    shared = lookup(ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME)
    return shared.default_protocol if isinstance(shared, ProxyDefaults) else ""


class _Compiler:
    """Builds each node of one chain once. `_path` holds the unfinished splitters, to detect cycles."""

    def __init__(
        self, service: str, datacenter: str, lookup: Lookup, protocol: str, groups: Sequence[SamenessGroup]
    ) -> None:
        self._groups = {group.name: group for group in groups}
        self._service = service
        self._datacenter = datacenter
        self._lookup = lookup
        self._override = protocol
        self._nodes: dict[str, Node] = {}
        self._targets: dict[str, Target] = {}
        self._reads: set[EntryKey] = set()
        self._path: list[str] = []
        self._protocols: dict[str, str] = {}
        self._is_advanced = False

    def compile(self) -> Chain:
        self._record_protocol(self._service)
        start = self._add_start_node()
        protocol = self._override or self._common_protocol()
        if self._is_advanced and protocol == TCP:
            raise ImpossibleChain(
                f'discovery chain "{self._service}" uses a protocol "tcp" that does not permit advanced '
                "routing or splitting behavior"
            )
        reads = frozenset(self._reads)
        return Chain(self._service, self._datacenter, protocol, start, self._nodes, self._targets, reads)

    def _add_start_node(self) -> str:
        if self._override == TCP:
            return self._add_resolver(TargetRef(self._service, "", self._datacenter))
        router = self._find_entry(ServiceRouter, self._service)
        return self._add_router(router) if router else self._add_splitter(self._service)

    def _find_entry[E: Entry](self, kind: type[E], name: str) -> E | None:
        self._reads.add((kind.KIND, name))
        return cast("E | None", self._lookup(kind.KIND, name))

    # Protocols

    def _record_protocol(self, service: str) -> None:
        if service not in self._protocols:
            self._reads |= {(ServiceDefaults.KIND, service), (ProxyDefaults.KIND, ProxyDefaults.ONLY_NAME)}
            self._protocols[service] = declared_protocol(service, self._lookup)

    def _common_protocol(self) -> str:
        """Returns the protocol that the chain's services declare. Raises ImpossibleChain if they differ."""
        declared = [(service, protocol) for service, protocol in self._protocols.items() if protocol]
        if not declared:
            return ""
        first = declared[0][1]
        for service, protocol in declared:
            if protocol != first:
                raise ImpossibleChain(
                    f'discovery chain "{self._service}" uses inconsistent protocols; service "{service}" has '
                    f'"{protocol}" which is not "{first}"'
                )
        return first

    # Nodes

    def _add_router(self, entry: ServiceRouter) -> str:
        self._is_advanced = not (entry.routes and all(route.has_named_port for route in entry.routes))
        node_id = f"router:{escape_dots(entry.name)}.default.default"
        choices = []
        for route in entry.routes:
            to = route.destination
            agreed = route.has_named_port and (dict(self._protocols), self._is_advanced)
            service, subset = (to.service or entry.name, to.subset) if to else (entry.name, "")
            following = self._add_splitter(service, subset, to.peer if to else "")
            mirrors = []
            if to:
                for mirror in to.mirrors:
                    mirror_service = mirror.service or entry.name
                    target = TargetRef(mirror_service, mirror.subset, self._datacenter, mirror.peer)
                    mirrors.append(self._add_target(target))
            choices.append(ChainRoute(route, following, tuple(mirrors)))
            if agreed:  # a named port has a protocol of its own
                self._protocols, self._is_advanced = agreed
        choices.append(ChainRoute(None, self._add_splitter(entry.name)))
        self._nodes[node_id] = RouterNode(f"{escape_dots(entry.name)}.default.default", tuple(choices))
        return node_id

    def _add_splitter(self, service: str, subset: str = "", peer: str = "") -> str:
        """Returns the id of the service's splitter node, building it if needed.
        Returns a resolver node instead if there is no splitter, or if `subset` or `peer` is given."""
        entry = None if subset or peer else self._find_entry(ServiceSplitter, service)
        if entry is None:
            return self._add_resolver(TargetRef(service, subset, self._datacenter, peer))
        self._is_advanced = True
        node_id = f"splitter:{escape_dots(service)}.default.default"
        if node_id in self._nodes:
            return node_id
        self._enter_splitter(node_id)
        shares = tuple(ChainSplit(split, self._add_split(entry.name, split)) for split in entry.splits)
        self._leave_splitter()
        self._record_protocol(service)
        name = f"{escape_dots(service)}.default.default"
        self._nodes[node_id] = SplitterNode(name, shares, entry.sticky, service)
        return node_id

    def _add_split(self, owner: str, split: ServiceSplit) -> str:
        """Returns the id of the node that one split of the splitter `owner` leads to, building it if needed.

        A split to the splitter's own service leads to its resolver node, to avoid a cycle.
        """
        if split.service in ("", owner):
            return self._add_resolver(TargetRef(owner, split.subset, self._datacenter, split.peer))
        return self._add_splitter(split.service, split.subset, split.peer)

    def _add_target(self, leg: TargetRef) -> str:
        return self._add_versions(*self._follow_redirects(leg))[0]

    def _enter_splitter(self, node: str) -> None:
        if len(self._path) >= DEPTH_MAX:
            raise ImpossibleChain(f'discovery chain "{self._service}" nests over {DEPTH_MAX} splitters')
        if node in self._path:
            circle = " -> ".join([*self._path[self._path.index(node) :], node])
            raise ImpossibleChain(f"detected circular reference: [{circle}]")
        self._path.append(node)

    def _leave_splitter(self) -> None:
        self._path.pop()

    def _add_resolver(self, leg: TargetRef) -> str:
        leg, entry = self._follow_redirects(leg)
        if canary := self._steering_canary(leg):
            return self._add_canary(canary, leg, entry)
        node_id = f"resolver:{leg.id}"
        if node_id not in self._nodes:
            self._targets[leg.id] = Target(leg, entry)
            self._nodes[node_id] = self._with_failover(leg, entry)
        return node_id

    def _follow_redirects(self, leg: TargetRef) -> tuple[TargetRef, ServiceResolver | None]:
        """Follows redirects and default subsets. Returns the final target and its service-resolver.
        A target in a peer is returned with our service-resolver that redirected to it, if any."""
        seen = [leg]
        entry = None
        while True:
            if leg.peer:
                return TargetRef(leg.service, "", "", leg.peer), entry
            self._record_protocol(leg.service)
            entry = self._find_entry(ServiceResolver, leg.service)
            if entry and entry.redirect and entry.redirect.sameness_group:
                return TargetRef(leg.service, "", f"sameness-group.{entry.redirect.sameness_group}"), entry
            following = _apply_redirect(leg, entry.redirect) if entry and entry.redirect else leg
            if following == leg and entry and entry.default_subset and not leg.subset:
                following = leg._replace(subset=entry.default_subset)
            if following == leg:
                break
            if following in seen:
                circle = " -> ".join(step.id for step in (*seen[seen.index(following) :], following))
                raise ImpossibleChain(f"detected circular resolver redirect: [{circle}]")
            if len(seen) > DEPTH_MAX:
                raise ImpossibleChain(f'discovery chain "{self._service}" has over {DEPTH_MAX} redirects')
            seen.append(following)
            leg = following
        if leg.subset and not (entry and leg.subset in entry.subsets):
            error = ImpossibleChain if entry else MissingResolver
            raise error(f'service "{leg.service}" does not have a subset named "{leg.subset}"')
        return leg, entry

    # Canaries of a version

    def _steering_canary(self, leg: TargetRef) -> ServiceCanary | None:
        is_ours = not leg.peer and leg.datacenter == self._datacenter
        canary = self._find_entry(ServiceCanary, leg.service) if is_ours else None
        return canary if canary and canary.steers_versions else None

    def _add_versions(self, leg: TargetRef, entry: ServiceResolver | None) -> list[str]:
        """Adds the targets that hold the leg's instances. Returns their ids, the best first."""
        targets = [Target(leg, entry)]
        if canary := self._steering_canary(leg):
            stable, new, lost = divide(canary, leg, entry)
            targets = [stable, *([new] if canary.is_active else ()), *lost]
        self._targets.update((target.leg.id, target) for target in targets)
        return [target.leg.id for target in targets]

    def _add_canary(self, canary: ServiceCanary, leg: TargetRef, entry: ServiceResolver | None) -> str:
        """Builds the nodes that take the place of the leg's resolver node. Returns the id of the first."""
        stable, *others = self._add_versions(leg, entry)
        plain = self._with_failover(leg, entry)

        def add_resolver(target: str, *failover: str) -> str:
            ids = tuple(other for other in dict.fromkeys(failover) if other != target)
            self._nodes[f"resolver:{target}"] = replace(plain, leg=self._targets[target].leg, failover=ids)
            return f"resolver:{target}"

        if leg != default_leg(leg.service, self._datacenter, entry):
            # A route may name the subset for the sake of a version that is held back.
            return add_resolver(stable, *others, *plain.failover)
        to_stable = add_resolver(stable, *plain.failover, *others)
        is_tcp = (self._override or self._protocols[leg.service]) == TCP
        if not (canary.is_active and canary.weight) or is_tcp:
            return to_stable
        new = self._targets[others[0]].leg
        to_new = add_resolver(new.id, stable, *plain.failover, *others)
        old_split = ServiceSplit(
            weight=round(100 - canary.weight, 2), subset=self._targets[stable].leg.subset
        )
        shares = (
            ChainSplit(old_split, to_stable),
            ChainSplit(ServiceSplit(weight=canary.weight, subset=new.subset), to_new),
        )
        self._nodes[f"splitter:{new.id}"] = SplitterNode(
            new.id, shares, canary.sticky, leg.service, canary.KIND
        )
        return f"splitter:{new.id}"

    # Fail-over

    def _with_failover(self, leg: TargetRef, entry: ServiceResolver | None) -> ResolverNode:
        failover = None if leg.peer else self._failover_of(leg, entry)
        if failover is None:
            return ResolverNode(leg, (), entry)
        if failover.sameness_group:
            ids = self._add_group_targets(leg, entry, failover)
        else:
            ids = self._add_failover_targets(leg, failover)
        shared = self._find_entry(ProxyDefaults, ProxyDefaults.ONLY_NAME)
        policy = failover.policy or (shared.failover_policy if shared else None)
        nearest_first = policy.mode == NEAREST_FIRST if policy else bool(failover.sameness_group)
        others = tuple(dict.fromkeys(target_id for target_id in ids if target_id != leg.id))
        return ResolverNode(leg, others, entry, failover.sameness_group, nearest_first)

    def _failover_of(self, leg: TargetRef, entry: ServiceResolver | None) -> Failover | None:
        """Returns the target's fail-over settings, from its service-resolver or a default sameness group. A
        redirect to a sameness group is compiled as an empty target that fails over to the group's members."""
        if entry and entry.redirect and entry.redirect.sameness_group:
            return Failover(service=entry.redirect.service, sameness_group=entry.redirect.sameness_group)
        if entry and (failover := entry.failover.get(leg.subset) or entry.failover.get("*")):
            return failover
        defaults = (
            group
            for group in self._groups.values()
            if group.default_for_failover and group.covers(leg.service)
        )
        return next((Failover(sameness_group=group.name) for group in defaults), None)

    def _add_failover_targets(self, leg: TargetRef, failover: Failover) -> list[str]:
        ids = []
        held_back = list[str]()
        for service, subset, datacenter, peer in failover.expand_targets(leg.service, leg.datacenter):
            target_subset = leg.subset if service == leg.service and not subset else subset
            found = self._follow_redirects(TargetRef(service, target_subset, datacenter, peer))
            best, *others = self._add_versions(*found)
            ids.append(best)
            held_back += others
        return ids + held_back

    def _add_group_targets(
        self, leg: TargetRef, entry: ServiceResolver | None, failover: Failover
    ) -> list[str]:
        group = self._groups.get(failover.sameness_group)
        service = failover.service or leg.service
        if group is None:
            return []
        ids = [
            self._add_target(TargetRef(service, "", "", peer))
            for peer in group.peers
            if group.covers(service)
        ]
        if group.has_local and (service != leg.service or (entry and entry.redirect)):
            # This resolver's Redirect is not followed, because it could form a cycle.
            own = self._find_entry(ServiceResolver, service)
            local = TargetRef(service, own.default_subset if own else "", self._datacenter)
            best, *held_back = self._add_versions(local, own)
            ids = [best, *ids, *held_back]
        return ids


def _apply_redirect(leg: TargetRef, to: Redirect) -> TargetRef:
    """Returns the target that `leg` is redirected to.

    It keeps the subset unless the redirect names another service or subset.
    """
    is_elsewhere = bool(to.service) and to.service != leg.service
    subset = to.subset or ("" if is_elsewhere else leg.subset)
    return TargetRef(to.service or leg.service, subset, to.datacenter or leg.datacenter, to.peer)
