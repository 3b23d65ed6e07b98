# Hot path: bench/features.py
"""Applies a route to each request: splits, affinity cookies, timeouts, mirrors and the concurrency limit."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from weft.proxy_rules.values import PPM_MAX

from ..config.traffic import HashInput, HashPolicy
from ..errors import RequestsFull
from ..h2.block import Block, Head
from ..h2.outbox import NEVER
from ..policy.hashing import NO_COOKIES, Cookies, Hash, RouteHashes, format_set_cookie, hash_request
from ..policy.local_replies import LOCAL_REPLIES
from ..policy.response_filter import ResponseEdit
from ..policy.routing import SPLIT_SALT, RouteRule
from ..policy.timeouts import TIMEOUT, format_timeout, parse_timeout, with_timeout
from .downstream import Downstream
from .exchange import Exchange, Plan, count_call, edit_response, reply_locally
from .mirror import MirrorSender, MirrorStats
from .pool import Pool
from .request_state import IDLE_CHECKS, RequestState, arm_timer

_FULL = LOCAL_REPLIES[RequestsFull]
_COOKIE_VALUES = 2.0**64


class MirrorTarget(NamedTuple):
    pool: Pool
    ppm: int
    counters: MirrorStats


class RouteAction:
    """Applies a route's splits, hashing, time-outs and mirrors to requests with the same stable headers.

    `plans` and `hashes.targets` have one entry for each split, in the route's order.
    """

    __slots__ = (
        "_encoded_timeout", "_hashes", "_head", "_head_timeout", "_mirror", "_mirror_targets", "_plans",
        "_random", "_route", "_rule", "_send", "_source", "_sticky",
    )  # fmt: skip

    def __init__(
        self,
        rule: RouteRule,
        hashes: RouteHashes,
        head: Head,
        source: str,
        plans: Sequence[Plan],
        random: Callable[[], float],
        mirror: MirrorSender,
        mirror_targets: Sequence[MirrorTarget],
        send: Callable[[Exchange], None] | None = None,
    ) -> None:
        """`source` identifies the caller for hash-based load balancing.

        At an ingress, `head` already has the edits of the ingress rule. If `send` is given, requests go to it
        instead of to their pool.
        """
        self._rule = rule
        self._route = rule.route
        self._sticky: HashPolicy = hashes.sticky if len(plans) > 1 else ()
        self._hashes = hashes.targets
        self._head = head.copy_with((), b"")  # the head itself will refer to us, by its plan
        self._source = source
        self._plans = plans
        self._random = random
        self._send = send
        self._mirror = mirror
        self._mirror_targets = mirror_targets
        self._head_timeout = parse_timeout(head.value(TIMEOUT) or b"")
        self._encoded_timeout: dict[float, bytes] = {}  # caches the last encoded grpc-timeout

    def __call__(self, exchange: Exchange) -> None:
        self.start(exchange, self._source)

    def start(self, exchange: Exchange, source: str) -> None:
        """Picks a split for the request, counts it, sets its time-outs, and sends it.

        `source` identifies the caller for hashing. It may differ among requests with the same headers.
        """
        request_state = exchange.request_state = RequestState()
        at: int = 0
        split_key = None
        cookies = NO_COOKIES
        if self._sticky:
            split_key, cookies = self._hash(self._sticky, exchange, source, SPLIT_SALT, cookies)
        if split_key is not None:
            at = self._rule.split_index(split_key)
        elif len(self._plans) > 1:
            at = self._rule.weights.pick(self._random())
        plan = exchange.plan = self._plans[at]
        count_call(exchange)
        pool: Pool = plan.pool  # type: ignore[assignment]  # always; cast() costs 0.05 µs
        if pool.hash:
            request_state.hash_key, _ = self._hash(self._hashes[at], exchange, source, b"", cookies)
        self._set_timeouts(exchange, request_state)
        if self._mirror_targets and not exchange.block.head.protocol and (to := self._sample_mirrors()):
            request_state.send_mirrors = partial(self._mirror.send_all, to)
        if pool.requests_max:
            if pool.requests >= pool.requests_max:
                pool.series.count_overflow("requests")
                message = f"weft: too many requests are under way to {pool.name}"
                reply_locally(exchange, _FULL, message, setting="MaxConcurrentRequests")
                return
            pool.requests += 1
            request_state.counted = True
        if self._send is None:
            pool.send(exchange)
        else:
            self._send(exchange)

    def _hash(
        self, policy: HashPolicy, exchange: Exchange, source: str, salt: bytes, cookies: Cookies
    ) -> tuple[Hash | None, Cookies]:
        """Returns the request's hash, and `cookies` plus any that had to be generated for it.

        The request is hashed as if it already carried the generated cookies.
        """
        block = Block(self._head, exchange.block.extra)
        while True:
            key, missing = hash_request(policy, block, source, salt, cookies)
            if missing is None:
                return key, cookies
            cookies = {**cookies, missing.name: self._generate_cookie(missing, exchange)}

    def _generate_cookie(self, cookie: HashInput, exchange: Exchange) -> bytes:
        """Returns a random value for an affinity cookie, and adds its Set-Cookie to the response.

        The response filter sets the header, since it runs after a route's edits and sees local replies too.
        """
        value = b"%016x" % int(self._random() * _COOKIE_VALUES)
        edit_response(exchange, (ResponseEdit((b"set-cookie", format_set_cookie(cookie, value))),))
        return value

    def _sample_mirrors(self) -> list[tuple[Pool, MirrorStats]]:
        return [
            (target.pool, target.counters)
            for target in self._mirror_targets
            if self._random() * PPM_MAX < target.ppm
        ]

    def _set_timeouts(self, exchange: Exchange, request_state: RequestState) -> None:
        route = self._route
        now = exchange.started
        retry = exchange.plan.retry
        header = exchange.block.extra.timeout
        caller_limit = (parse_timeout(header) if header else 0.0) or self._head_timeout
        limit = min(caller_limit or NEVER, route.timeout_s or NEVER)
        request_state.deadline = now + limit
        if retry is not None and retry.per_try_s:
            request_state.try_deadline = now + retry.per_try_s
        if route.idle_s:
            request_state.idle_s = route.idle_s
            request_state.quiet_since = now
            request_state.idle_check_at = now + route.idle_s / IDLE_CHECKS
        arm_timer(exchange, request_state)
        if limit != NEVER and exchange.plan.grpc and (limit != caller_limit or self._head_timeout):
            value = self._encoded_timeout.get(limit)
            if value is None:
                value = format_timeout(limit)
                self._encoded_timeout = {limit: value}
            exchange.block = with_timeout(exchange.block, value)


def source_ip(conn: Downstream) -> str:
    name = conn.aio.get_extra_info("peername") if conn.aio is not None else None
    return str(name[0]) if isinstance(name, tuple) else ""
