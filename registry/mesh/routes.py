"""Flattens an upstream's discovery chain into routes with weighted targets."""

from collections.abc import Sequence
from typing import NamedTuple

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.budget import PROXY_BUDGET, Cost, check_cost
from weft.proxy_rules.paths import encode_path
from weft.proxy_rules.routes import ALL, SPLITS_MAX

from ..config_entries.matching import HashPolicy, HeaderEdits
from ..config_entries.routing import RetryBackoff, RetryBudget, RouteDestination, ServiceSplit
from ..discovery_chain.chain import Chain, ChainRoute, ResolverNode, RouterNode
from .matching import edits_to_pb, hash_policy_to_pb, match_to_pb, to_ppm

DEFAULT = "default"
RETRY_ON_DEFAULT = ("connect-failure", "refused-stream")
"""The default retry conditions. After these failures the instance has surely not processed the request."""

BUDGET = RetryBudget()
BACKOFF = RetryBackoff()
_LEAF_BYTES = 64  # the cost of one WeightedLeaf against the size budget, about that of a small split


class WeightedLeaf(NamedTuple):
    """A final target of nested splitters, with its share (0 to 1) and those splitters' header edits."""

    share: float
    target: str
    request: tuple[HeaderEdits | None, ...]
    response: tuple[HeaderEdits | None, ...]
    request_timeout_ms: int


def compile_routes(chain: Chain, budget: Cost = PROXY_BUDGET) -> list[pb.Route]:
    """Builds the chain's routes, ending with a catch-all. Raises Unusable once they exceed the budget."""
    node = chain.nodes[chain.start]
    builder = _Builder(chain, budget)
    if not isinstance(node, RouterNode):
        return [builder.build_route(DEFAULT, ChainRoute(None, chain.start))]
    return [
        builder.build_route(DEFAULT if choice.route is None else f"{chain.service}/{at}", choice)
        for at, choice in enumerate(node.choices)
    ]


def default_target(routes: Sequence[pb.Route]) -> str:
    """Returns the main target: the heaviest split of the catch-all route."""
    return max(routes[-1].splits, key=lambda split: split.weight).target


def set_splits(route: pb.Route, shares: Sequence[tuple[float, pb.Split]]) -> None:
    """Replaces the route's splits. Their weights keep the proportions of the shares."""
    total = sum(share for share, _ in shares)
    weights = _to_weights([share / total for share, _ in shares])
    route.ClearField("splits")
    for weight, (_, split) in zip(weights, shares, strict=True):
        if weight:
            route.splits.append(split)
            route.splits[-1].weight = weight


class _Builder:
    """Builds routes within a size budget, since nested splitters can multiply the number of splits."""

    def __init__(self, chain: Chain, budget: Cost) -> None:
        self._chain = chain
        self._budget = budget
        self._spent = Cost()
        self._leaves: dict[str, list[WeightedLeaf]] = {}  # cached results of `_flatten_splits`, by chain node

    def build_route(self, name: str, choice: ChainRoute) -> pb.Route:
        leaves = self._flatten_splits(choice.next)
        to = choice.route.destination if choice.route and choice.route.destination else RouteDestination()
        timeout_ms = to.request_timeout_ms or max(leaf.request_timeout_ms for leaf in leaves)
        mirrors = zip(to.mirrors, choice.mirrors, strict=True)
        weights = _to_weights([leaf.share for leaf in leaves])
        port = choice.route.port if choice.route else ""
        return pb.Route(
            name=name,
            match=match_to_pb(choice.route.match) if choice.route else None,
            splits=[self._build_split(*pair) for pair in zip(weights, leaves, strict=True) if pair[0]],
            sticky=hash_policy_to_pb(to.sticky or _sticky_policies(self._chain, choice.next)),
            prefix_rewrite=encode_path(to.prefix_rewrite),
            request_headers=edits_to_pb(to.request_headers),
            response_headers=edits_to_pb(to.response_headers),
            request_timeout_ms=timeout_ms,
            idle_timeout_ms=to.idle_timeout_ms,
            retry=retry_policy_to_pb(to),
            mirrors=[pb.Mirror(target=target, ppm=to_ppm(mirror.percent)) for mirror, target in mirrors],
            from_port=port,
            to_port=to.port or (port if to.service in ("", self._chain.service) else ""),
        )

    def _build_split(self, weight: int, leaf: WeightedLeaf) -> pb.Split:
        split = pb.Split(
            weight=weight,
            target=leaf.target,
            request_headers=edits_to_pb(*leaf.request),
            response_headers=edits_to_pb(*leaf.response),
        )
        self._charge_budget(Cost(split.ByteSize(), 1))
        return split

    def _charge_budget(self, cost: Cost) -> None:
        self._spent = self._spent.plus(cost)
        check_cost(self._spent, self._budget)

    def _flatten_splits(self, start: str) -> list[WeightedLeaf]:
        """Flattens nested splitters. Keeps at most SPLITS_MAX + 1 leaves, which is enough for a later check
        to see that there are too many."""
        node = self._chain.nodes[start]
        if isinstance(node, ResolverNode):
            timeout_ms = node.entry.request_timeout_ms if node.entry else 0
            return [WeightedLeaf(1.0, node.leg.id, (), (), timeout_ms)]
        if isinstance(node, RouterNode):
            raise TypeError("a router must be the first node of a discovery chain")
        if start not in self._leaves:
            leaves = [
                _apply_split(share.split, leaf)
                for share in node.shares
                for leaf in self._flatten_splits(share.next)
            ]
            self._charge_budget(Cost(len(leaves) * _LEAF_BYTES))
            self._leaves[start] = _heaviest_leaves(leaves) if len(leaves) > SPLITS_MAX + 1 else leaves
        return self._leaves[start]


def _apply_split(split: ServiceSplit, leaf: WeightedLeaf) -> WeightedLeaf:
    return leaf._replace(
        share=split.hundredths / ALL * leaf.share,
        request=(split.request_headers, *leaf.request),
        response=(split.response_headers, *leaf.response),
    )


def _heaviest_leaves(leaves: list[WeightedLeaf]) -> list[WeightedLeaf]:
    heaviest = sorted(leaves, key=lambda leaf: -leaf.share)[: SPLITS_MAX + 1]
    total = sum(leaf.share for leaf in heaviest)
    return [leaf._replace(share=leaf.share / total) for leaf in heaviest]


def _sticky_policies(chain: Chain, start: str) -> tuple[HashPolicy, ...]:
    node = chain.nodes[start]
    return node.sticky if not isinstance(node, ResolverNode | RouterNode) else ()


def _to_weights(shares: list[float]) -> list[int]:
    """Converts shares to integer weights that sum to ALL, by the largest remainder method."""
    exact = [share * ALL for share in shares]
    weights = [int(weight + 1e-6) for weight in exact]
    by_loss = sorted(range(len(exact)), key=lambda at: (weights[at] - exact[at], at))
    for at in by_loss[: ALL - sum(weights)]:
        weights[at] += 1
    return weights


def retry_policy_to_pb(to: RouteDestination) -> pb.RetryPolicy | None:
    if not to.has_retries:
        return None
    on = [*to.retry_on, *(["connect-failure"] if to.retry_on_connect_failure else [])]
    is_default = not on and not to.retry_on_status_codes
    if is_default:
        on = list(RETRY_ON_DEFAULT)
    budget = to.budget or BUDGET
    backoff = to.backoff or BACKOFF
    return pb.RetryPolicy(
        attempts_max=1 + (to.num_retries or 1),
        on=dict.fromkeys(on),
        on_status_codes=to.retry_on_status_codes,
        per_try_timeout_ms=to.per_try_timeout_ms,
        backoff_base_ms=backoff.base_ms,
        backoff_max_ms=backoff.max_ms,
        budget_percent=budget.percent,
        budget_min=budget.minimum,
        body_bytes_max=to.retry_body_bytes,
        repeats_idempotent=is_default,
    )
