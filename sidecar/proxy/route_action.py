"""Applies a route to each request: splits, affinity cookies, timeouts, mirrors and the concurrency limit."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ..config.traffic import HashInput, Route
from ..errors import RequestsFull
from ..h2.outbox import NEVER
from ..policy.hashing import RequestHash, hash64, share_of
from ..policy.local_replies import LOCAL_REPLIES
from ..policy.routing import SPLIT_SALT
from ..policy.split import SplitWeights
from ..policy.timeouts import read, with_timeout, write
from .downstream import Downstream
from .exchange import Exchange, Plan, answer, count
from .mirror import MirrorSender, MirrorStats, PendingMirrors
from .pool import Pool
from .request_state import IDLE_LOOKS, RequestState, schedule

_FULL = LOCAL_REPLIES[RequestsFull]
PPM = 1_000_000
COOKIE_BITS = 64


class MirrorTarget(NamedTuple):
    pool: Pool
    ppm: int
    counters: MirrorStats


class SplitChoice(NamedTuple):
    """One split that a request may take, and the hash that picks the instance within that split."""

    plan: Plan
    hashed: RequestHash


class RouteAction:
    """Applies a route to each request that shares a head. `choices` holds one or more possible splits."""

    __slots__ = (
        "_by_cookie", "_choices", "_draw", "_encoded_timeout", "_head_timeout", "_mirror", "_mirror_targets",
        "_route", "_shares",
    )  # fmt: skip

    def __init__(
        self,
        route: Route,
        choices: Sequence[SplitChoice],
        shares: SplitWeights,
        by_cookie: HashInput | None,
        draw: Callable[[], float],
        mirror: MirrorSender,
        mirror_targets: Sequence[MirrorTarget],
        head_timeout_s: float,
    ) -> None:
        """`by_cookie` is set if the split depends on a cookie that the caller does not have yet."""
        self._route = route
        self._choices = choices
        self._shares = shares
        self._by_cookie = by_cookie
        self._draw = draw
        self._mirror = mirror
        self._mirror_targets = mirror_targets
        self._head_timeout = head_timeout_s  # the grpc-timeout in the head
        self._encoded_timeout: dict[float, bytes] = {}  # caches the last encoded grpc-timeout

    def begin(self, exchange: Exchange) -> None:
        request_state = exchange.request_state = RequestState()
        plan, hashed = self._choice(request_state)
        exchange.plan = plan
        count(exchange)
        pool = plan.pool
        request_state.key = hashed.key
        if hashed.cookie is not None:
            request_state.key = hash64(self._cookie(hashed.cookie, request_state))
        self._limit(exchange, request_state)
        if self._mirror_targets and not exchange.block.head.protocol and (to := self._drawn()):
            request_state.mirrors = PendingMirrors(self._mirror, to)
        if pool.requests_max:
            if pool.requests >= pool.requests_max:
                pool.series.overflow("requests")
                message = f"weft: too many requests are under way to {pool.name}"
                answer(exchange, _FULL, message, setting="MaxConcurrentRequests")
                return
            pool.requests += 1
            request_state.counted = True
        pool.send(exchange)

    def _choice(self, request_state: RequestState) -> SplitChoice:
        if len(self._choices) == 1:
            return self._choices[0]
        point = self._draw()
        if self._by_cookie is not None:
            point = share_of(hash64(self._cookie(self._by_cookie, request_state), SPLIT_SALT))
        return self._choices[self._shares.at(point)]

    def _cookie(self, cookie: HashInput, request_state: RequestState) -> bytes:
        """The value of the caller's new affinity cookie."""
        if request_state.cookie is None or request_state.cookie[0].name != cookie.name:
            request_state.cookie = cookie, f"{int(self._draw() * (1 << COOKIE_BITS)):016x}"
        return request_state.cookie[1].encode()

    def _drawn(self) -> list[tuple[Pool, MirrorStats]]:
        return [(it.pool, it.counters) for it in self._mirror_targets if self._draw() * PPM < it.ppm]

    def _limit(self, exchange: Exchange, request_state: RequestState) -> None:
        """Sets the request's timers, and the grpc-timeout for the next hop."""
        route, now, retry = self._route, exchange.started, exchange.plan.retry
        header = exchange.block.extra.timeout
        caller_limit = (read(header) if header else 0.0) or self._head_timeout
        limit = min(caller_limit or NEVER, route.timeout_s or NEVER)
        request_state.deadline = now + limit
        if retry is not None and retry.per_try_s:
            request_state.try_ends = now + retry.per_try_s
            limit = min(limit, retry.per_try_s)
        if route.idle_s:
            request_state.idle_s, request_state.quiet_since = route.idle_s, now
            request_state.look_at = now + route.idle_s / IDLE_LOOKS
        if limit != NEVER or route.idle_s:
            schedule(exchange, request_state)
        if limit != NEVER and exchange.plan.grpc and (limit != caller_limit or self._head_timeout):
            value = self._encoded_timeout.get(limit)
            if value is None:
                value = write(limit)
                self._encoded_timeout = {limit: value}
            exchange.block = with_timeout(exchange.block, value)


def source_of(conn: Downstream) -> str:
    """The caller's address, without the port."""
    name = conn.aio.get_extra_info("peername") if conn.aio is not None else None
    return str(name[0]) if isinstance(name, tuple) else ""
