"""The outbound connection manager: a loopback listener for each upstream, and its routes."""

import asyncio
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from weft.probing.grpc_health import CHECK
from weft.protocol.peers import split_qualified
from weft.proxy_rules.headers import REBASING

from ..config.snapshot import Upstream
from ..config.traffic import NO_EDITS, HeaderEdits, Protocol, Route, Split
from ..errors import NoRoute
from ..h2.block import Field, Head
from ..h2.fields import unrouted_request_head
from ..h2.outbox import Outbox
from ..h2.placement import missing_from_head, path_prefix_keys
from ..policy.failures import policy_for_method
from ..policy.grpc_health import WATCH
from ..policy.hashing import RouteHashes, caller_key, hash_connection, route_hashes
from ..policy.header_edits import HeaderEditor, make_editor
from ..policy.hedging import RecentAnswers
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..policy.match import Matcher
from ..policy.normalize import full_head
from ..policy.peer_checks import PeerChecker, checkers_by_target
from ..policy.pins import Pin
from ..policy.retry import NO_POLICY, RetryBudget
from ..policy.routing import LEAVES_PREFIX, SPLIT_SALT, RouteRule
from ..policy.timeouts import TIMEOUT, parse_timeout, request_timeout
from ..policy.upstreams import target_ids
from ..telemetry.stats import Direction, Series, Telemetry
from .connection_manager import ConnectionManager, is_grpc
from .cuts import report_cut
from .detect import DetectedProtocol
from .downstream import Downstream
from .exchange import SENT_AS_HTTP1, Exchange, Plan, count_call, reply_locally
from .http1_downstream import Http1Downstream
from .mirror import MirrorSender
from .peer_checks import NOT_PARSED, send_if_permitted, verdicts_for
from .pinned import send_pinned
from .pool import Pool
from .request_state import request_state_of, set_deadline
from .route_action import MirrorTarget, RouteAction, source_ip
from .route_choice import RouteChoice
from .service_health import ServiceHealth
from .silent_clients import AwaitedRequest, PresumedTcp
from .steering import replace_unfit_splits, send_to_fit_instance
from .target_pool import target_pool_of
from .tcp import TcpDownstream

_NO_ROUTE = LOCAL_REPLIES[NoRoute]
_HTTP2 = (Protocol.HTTP2, Protocol.GRPC)
_NO_REBASING = HeaderEdits(remove=tuple(sorted(map(bytes.decode, REBASING))))

Send = Callable[[Exchange], None]


@dataclass(frozen=True, slots=True)
class CompiledSplit:
    pool: Pool
    series: Series
    request: HeaderEditor | None
    response: HeaderEditor | None


@dataclass(frozen=True, slots=True)
class CompiledRoute:
    """A route's rule with its pools, counters and retry budget. `splits` follow the rule's order."""

    rule: RouteRule
    splits: Sequence[CompiledSplit]
    mirror_targets: Sequence[MirrorTarget]
    budget: RetryBudget
    hashes: RouteHashes

    def is_plain(self) -> bool:
        """Whether the route has no mirror, time-out, hash or request limit that needs a `RouteAction`."""
        route = self.rule.route
        return not (
            self.mirror_targets
            or route.timeout_s
            or route.idle_s
            or (route.retry is not None and route.retry.per_try_s)
            or any(split.pool.hash or split.pool.requests_max for split in self.splits)
        )


class OutboundManager(ConnectionManager):
    """Serves the loopback listener of one upstream. All requests go to `pool` until `configure`."""

    direction = Direction.OUTBOUND
    peer_kind = "app"
    pool: Pool

    def __init__(
        self,
        outbox: Outbox,
        pool: Pool,
        telemetry: Telemetry,
        source: str,
        mirror: MirrorSender | None = None,
        instance_key: str = "",
        health: ServiceHealth | None = None,
    ) -> None:
        """Creates the manager for the calls of the service `source` to one upstream.

        `instance_key` stands for the callers in a SourceIP hash, if they are all on this machine.
        """
        super().__init__(outbox, pool, telemetry)
        self._source = source
        self._instance_key = caller_key(instance_key)
        self._mirror = mirror or MirrorSender(outbox, telemetry, source)
        self._health = health
        self._answers = RecentAnswers()
        self._configured: object = None
        self._checkers: dict[object, PeerChecker] = {}  # by pool
        self._protocol = Protocol.HTTP2
        self._parsed_only = False  # some route matches on HTTP requests, so non-HTTP callers are refused
        self._unrouted = telemetry.series(self.direction, source, pool.name)
        split = CompiledSplit(pool, self._unrouted, None, None)
        whole = Route("", (Split(1, ""),))
        hashes = route_hashes((), [pool.hash])
        self._routes = [CompiledRoute(RouteRule(whole), (split,), (), RetryBudget(NO_POLICY), hashes)]
        self.varying = frozenset[bytes]()  # what routes read beside the head
        self.find_pin: Callable[[asyncio.BaseTransport], Pin | None] | None = None

    def accept(self) -> asyncio.BaseProtocol:
        if self._protocol is Protocol.TCP:
            return TcpDownstream(self.outbox, self)
        return self.sniff(self._choose_protocol)

    def authenticate(self, conn: Downstream) -> bool:
        if self.find_pin and conn.aio is not None and (pin := self.find_pin(conn.aio)):
            self.pins[conn] = pin
        return True

    def _choose_protocol(self, detected: DetectedProtocol) -> asyncio.Protocol | None:
        if detected is DetectedProtocol.SILENT:
            only_http = self._parsed_only or self._protocol in (Protocol.HTTP, *_HTTP2)
            return (AwaitedRequest if only_http else PresumedTcp)(self.outbox, self, self._choose_protocol)
        if detected is DetectedProtocol.HTTP2 or (
            detected is DetectedProtocol.OTHER and self._protocol in _HTTP2
        ):
            return Downstream(self.outbox, self)
        if detected is DetectedProtocol.HTTP1 or self._protocol is Protocol.HTTP:
            return Http1Downstream(self.outbox, self)
        if self._parsed_only:
            self.conn_stats.count_refusal("not_parsed")
            problem = "the routes need HTTP, but the caller sent another protocol"
            report_cut(self.telemetry, "not_parsed", destination=self.pool.name, problem=problem)
            return None
        return TcpDownstream(self.outbox, self)

    def configure(self, upstream: Upstream, pools: Mapping[str, Pool]) -> None:
        named = [pools[target] for target in target_ids(upstream)]
        used = upstream, [(pool, pool.hash, bool(pool.requests_max)) for pool in named]
        if used == self._configured:  # keep the cached plans
            return
        self._configured = used
        self.pool = pools[upstream.default_target]
        self.authority = split_qualified(upstream.destination)[0].encode()
        self._protocol = upstream.protocol
        checkers = checkers_by_target(upstream.peer_checks)
        self._checkers = {pools[target]: checkers[target] for target in checkers.keys() & pools.keys()}
        self._parsed_only = any(route.match is not None for route in upstream.routes)
        self._unrouted = self.telemetry.series(
            self.direction, self._source, upstream.destination, "", upstream.default_target
        )
        self._routes = [self._compile_route(upstream, route, pools) for route in upstream.routes]
        self.clear_plan_cache()
        matched = frozenset[bytes]().union(*(route.rule.reads for route in self._routes))
        edited = (split.request.names for route in self._routes for split in route.splits if split.request)
        self.set_head_fields(path_prefix_keys(matched).union(*edited))
        self.varying = missing_from_head(matched, self.head_fields)

    def _compile_route(self, upstream: Upstream, route: Route, pools: Mapping[str, Pool]) -> CompiledRoute:
        rule = RouteRule(route)
        return CompiledRoute(
            rule,
            [self._compile_split(upstream, route, split, pools[split.target]) for split in rule.splits],
            [
                MirrorTarget(
                    pools[mirror.target],
                    mirror.ppm,
                    self._mirror.counters(upstream.destination, mirror.target),
                )
                for mirror in route.mirrors
                if mirror.ppm
            ],
            RetryBudget(route.retry or NO_POLICY),
            route_hashes(route.sticky, [pools[split.target].hash for split in rule.splits]),
        )

    def _compile_split(self, upstream: Upstream, route: Route, split: Split, pool: Pool) -> CompiledSplit:
        return CompiledSplit(
            pool,
            self.telemetry.series(
                self.direction, self._source, upstream.destination, route.name, split.target
            ),
            make_editor(
                route.request_headers,
                split.request_headers,
                _NO_REBASING if pool in self._checkers else NO_EDITS,
            ),
            make_editor(route.response_headers, split.response_headers),
        )

    # --- deciding ------------------------------------------------------------------------------------

    def caller_key(self, conn: Downstream) -> Hashable:
        if self._health and self._health.unfit_for(conn):
            return None
        return source_ip(conn), conn.allows_connect, isinstance(conn, Http1Downstream), conn in self.pins

    def build_plan(self, conn: Downstream, head: Head) -> Plan:
        if head.method == b"CONNECT":
            return self.plan_tunnel(head, self._hashed_source(conn), is_pinned=conn in self.pins)
        if not self.varying:
            return self.plan_first_match(Matcher.matches, conn, head, self._hashed_source(conn))
        matchers = [route.rule.matcher for route in self._routes]
        plan = Plan(head.fields, self.pool, self._unrouted, is_grpc(head), head.method == b"HEAD")
        plan.on_request = RouteChoice(head, self.varying, matchers, self._plan_chosen_route).on_request
        return plan

    def _hashed_source(self, conn: Downstream) -> str:
        return self._instance_key + source_ip(conn)

    def plan_tunnel(
        self, head: Head, source: str, extra: tuple[Field, ...] = (), *, is_pinned: bool = False
    ) -> Plan:
        """Returns the forwarding plan for a TCP stream. Of all routes, only the last one's splits apply.

        `source` identifies the caller for hashing. `extra` is sent after the fields of `head`.
        """
        fields = (*head.fields, *extra)
        send: Send = send_pinned if is_pinned else _send
        if self._checkers:
            send = partial(self._send_unless_checked, send)
        if self._routes and len(self._routes[-1].splits) > 1:
            route = self._routes[-1]
            plans = [Plan(fields, split.pool, split.series, False, False) for split in route.splits]
            plans[0].on_request = partial(self._send_to_split, route, plans, source, send)
            return plans[0]
        plan = Plan(fields, self.pool, self._unrouted, grpc=False, head_only=False)
        if (key := hash_connection(self.pool.hash, source)) is not None or send is not _send:
            plan.on_request = partial(_send_hashed, key, send)
        return plan

    def _send_unless_checked(self, send: Send, exchange: Exchange) -> None:
        if exchange.plan.pool in self._checkers:
            reply_locally(exchange, NOT_PARSED)
        else:
            send(exchange)

    def _send_to_split(
        self, route: CompiledRoute, plans: Sequence[Plan], source: str, send: Send, exchange: Exchange
    ) -> None:
        rule = route.rule
        sticky = hash_connection(route.hashes.sticky, source, SPLIT_SALT)
        at = rule.weights.pick(self.pool.random()) if sticky is None else rule.split_index(sticky)
        pool = route.splits[at].pool
        exchange.plan = plans[at]
        count_call(exchange)
        request_state_of(exchange).hash_key = hash_connection(pool.hash, source)
        send(exchange)

    def plan_first_match(
        self, matches: Callable[[Matcher, Head], bool], conn: Downstream, head: Head, source: str
    ) -> Plan:
        """Returns the forwarding plan of the first route for which `matches` returns True.

        An ingress passes its own test, since it must take the route whose access conditions it has checked.
        """
        taking = (at for at, route in enumerate(self._routes) if matches(route.rule.matcher, head))
        return self._plan_route_at(conn, head, next(taking, len(self._routes)), source)

    def _plan_chosen_route(self, conn: Downstream, head: Head, at: int) -> Plan:
        return self._plan_route_at(conn, head, at, self._hashed_source(conn))

    def _plan_route_at(self, conn: Downstream, head: Head, at: int, source: str) -> Plan:
        if at == len(self._routes):
            return self._plan_refusal(head, _NO_ROUTE)
        route = self._routes[at]
        if route.rule.escapes_prefix(head):
            return self._plan_refusal(head, _NO_ROUTE.with_detail(LEAVES_PREFIX))
        return self._plan_route(conn, route, head, source)

    def _plan_refusal(self, head: Head, refusal: LocalReply) -> Plan:
        plan = Plan(head.fields, self.pool, self._unrouted, is_grpc(head), head_only=False)
        plan.refusal = refusal
        return plan

    def _plan_route(self, conn: Downstream, compiled: CompiledRoute, head: Head, source: str) -> Plan:
        fields = compiled.rule.rewrite_prefix(head)
        timeout_s = parse_timeout(head.value(TIMEOUT) or b"")
        if timeout_s:  # drop `grpc-timeout`; `RouteAction` sends the remaining time instead
            fields = tuple(field for field in fields if field[0] != TIMEOUT)
        plans = [self._plan_split(compiled, split, fields, head) for split in compiled.splits]
        if isinstance(conn, Http1Downstream):
            for plan in plans:
                plan.http1_fields = (*plan.fields, SENT_AS_HTTP1)
        send = self._health_answerer(conn, head, plans)
        if send and head.path == WATCH and conn.manager is self:
            plans[0].on_request = partial(_start_watch, self._with_checks(plans, send))
            return plans[0]
        if conn in self.pins:
            send = send_pinned
        elif send is None and self._health and (unfit := self._health.unfit_for(conn)):
            plans = replace_unfit_splits(plans, unfit)
            send = partial(send_to_fit_instance, unfit)
        if any(plan.pool in self._checkers for plan in plans):
            send = self._with_checks(plans, send or _send)
        if send or timeout_s or len(plans) > 1 or not compiled.is_plain():
            plans[0].on_request = RouteAction(
                compiled.rule,
                compiled.hashes,
                head,
                source,
                plans,
                self.pool.random,
                self._mirror,
                compiled.mirror_targets,
                send,
            )
        return plans[0]

    def _with_checks(self, plans: Sequence[Plan], send: Send) -> Send:
        """Returns `send`, behind the permissions that hold on the way to a peer."""
        checked = (plan for plan in plans if plan.pool in self._checkers)
        verdicts = {plan: verdicts_for(self._checkers[plan.pool], plan) for plan in checked}
        return partial(send_if_permitted, verdicts, send) if verdicts else send

    def _health_answerer(
        self, conn: Downstream, head: Head, plans: Sequence[Plan]
    ) -> Callable[[Exchange], None] | None:
        """Returns the handler that answers a gRPC health call on behalf of the whole service.

        Returns None if the request is to be forwarded like any other.
        """
        plan = plans[0]
        is_health = plan.grpc and head.path in (CHECK, WATCH) and (b":path", head.path) in plan.fields
        if (
            not (self._health and is_health)
            or target_pool_of(plan).is_one_instance
            or conn in self.pins
            or isinstance(conn, Http1Downstream)
        ):
            return None
        # An ingress must keep to the route whose guards it has checked.
        return partial(self._health.answer, self._health_plans if conn.manager is self else lambda _: plans)

    def _health_plans(self, exchange: Exchange) -> list[Plan]:
        """Returns a forwarding plan for each target whose instances count towards a gRPC health call.

        They are the targets of the call's own route, and of earlier routes that its sender could take by
        calling other methods. If the call's route selects it by its path, only that route counts.
        """
        head = exchange.block.head
        whole = full_head(exchange.block)
        others: list[Plan] = []
        for route in self._routes:
            if route.rule.matcher.matches(whole):
                own = [
                    self._plan_split(route, split, route.rule.rewrite_prefix(head), head)
                    for split in route.splits
                ]
                return own if route.rule.selects_paths else own + others
            if route.rule.matches_with_some_path(whole):
                others += [self._plan_split(route, split, head.fields, head) for split in route.splits]
        return others or [exchange.plan]

    def _plan_split(
        self, compiled: CompiledRoute, split: CompiledSplit, fields: tuple[Field, ...], head: Head
    ) -> Plan:
        if split.request is not None:
            fields = split.request.edit_fields(fields)
        if checker := self._checkers.get(split.pool):
            fields = checker.normalize(unrouted_request_head(fields)).fields
        plan = Plan(fields, split.pool, split.series, is_grpc(head), head.method == b"HEAD")
        plan.uses_grpc_timeout = plan.grpc
        plan.answers = self._answers if plan.grpc else None
        split.pool.serves_grpc |= plan.grpc
        plan.budget = compiled.budget
        plan.editor = split.response
        if (retry := compiled.rule.route.retry) is not None:
            plan.retry = policy_for_method(retry, head.method)
            plan.replay_max = retry.body_bytes_max
        return plan


def _start_watch(answer: Callable[[Exchange], None], exchange: Exchange) -> None:
    """Counts a gRPC health Watch, applies the client's own deadline, and passes it to `answer`.

    No limit of a route applies, because a client makes no call while its Watch is down.
    """
    count_call(exchange)
    if timeout_s := request_timeout(exchange.block):
        set_deadline(exchange, exchange.started + timeout_s)
    answer(exchange)


def _send_hashed(key: int | None, send: Send, exchange: Exchange) -> None:
    count_call(exchange)
    request_state_of(exchange).hash_key = key
    send(exchange)


def _send(exchange: Exchange) -> None:
    exchange.plan.pool.send(exchange)
