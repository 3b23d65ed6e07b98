"""Refuses calls to a peered cluster that local intentions deny: new ones, and open ones after a change."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial

from weft.protocol.peers import split_qualified

from ..config.snapshot import Snapshot
from ..config.traffic import Upstream
from ..errors import AmbiguousRequest, NotParsed
from ..h2.block import Block, Head
from ..h2.fields import unrouted_request_head
from ..policy.admit import RefusalKind
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..policy.peer_checks import PeerChecker, checkers_by_target
from ..policy.upstreams import target_ids
from ..policy.verdicts import Findings, VerdictCache
from .exchange import DENIED, Exchange, Plan, reply_locally
from .pool import Pool
from .request_state import request_state_of

NOT_PARSED = LOCAL_REPLIES[NotParsed]  # for a TCP stream, which no permission can inspect
_AMBIGUOUS = LOCAL_REPLIES[AmbiguousRequest]


def verdicts_for(checker: PeerChecker, plan: Plan) -> VerdictCache:
    """Returns what judges the plan's requests. Its results are refusals, or None."""
    return VerdictCache(unrouted_request_head(plan.fields), checker.reads, partial(_judge, checker))


def _judge(
    checker: PeerChecker, head: Head, _sent: Block, _wall: float
) -> tuple[Findings, LocalReply | None]:
    result = checker.refusal(head)
    if result is None:
        return (), None
    return (), (_AMBIGUOUS if result.refused is RefusalKind.AMBIGUOUS else DENIED).with_detail(result.reason)


def send_if_permitted(
    verdicts: Mapping[Plan, VerdictCache], send: Callable[[Exchange], None], exchange: Exchange
) -> None:
    own = verdicts.get(exchange.plan)
    refusal = own.result_for(exchange.block, 0.0) if own else None
    if refusal is None:
        send(exchange)
        return
    request_state_of(exchange).send_mirrors = None  # a peer's route may have mirrors of its own
    reply_locally(exchange, refusal)


def end_denied_calls(
    exchanges: Iterable[Exchange], old: Snapshot, new: Snapshot, pools: Mapping[str, Pool]
) -> None:
    """Ends the open calls to peers that `new` denies. `pools` are still those of `old`, by target id."""
    changed = [
        (upstream, new.upstreams.get(name))
        for name, upstream in old.upstreams.items()
        if _may_deny_more(upstream, new.upstreams.get(name), new)
    ]
    if not changed:
        return
    ids: dict[object, str] = {pool: target_id for target_id, pool in pools.items()}
    abroad = [exchange for exchange in exchanges if exchange.endpoint and exchange.endpoint.pool.is_remote]
    for was, now in changed:
        routed = set(target_ids(was))
        kept = _reachable(now, new) if now else set()
        denial = now.peer_denial if now else "no intention allows the call any more"
        checkers = checkers_by_target(now.peer_checks if now else ())
        for exchange in abroad:
            plan = exchange.plan
            target = ids.get(plan.pool, "")
            if plan.series.call.destination != was.destination or target not in routed:
                continue
            if denial and exchange.endpoint and ids.get(exchange.endpoint.pool) not in kept:
                reply_locally(exchange, DENIED.with_detail(denial))
            elif target in checkers and (refusal := _refusal_of_open(checkers[target], exchange)):
                reply_locally(exchange, refusal)


def _may_deny_more(was: Upstream, now: Upstream | None, new: Snapshot) -> bool:
    if now is None:  # a transparent proxy loses the upstreams that it may not call
        return new.transparent is not None and not split_qualified(was.destination)[1]
    return (now.peer_denial, now.peer_checks) not in (("", ()), (was.peer_denial, was.peer_checks))


def _reachable(upstream: Upstream, snapshot: Snapshot) -> set[str]:
    routed = set(target_ids(upstream))
    return routed.union(*(snapshot.targets[target].failover for target in routed))


def _refusal_of_open(checker: PeerChecker, exchange: Exchange) -> LocalReply | None:
    if b":path" not in dict(exchange.plan.fields):
        return NOT_PARSED
    refusal: LocalReply | None = verdicts_for(checker, exchange.plan).result_for(exchange.block, 0.0)
    return refusal
