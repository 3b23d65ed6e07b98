"""The inbound connection manager: who the peers are, and what the intentions let them do."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial

from weft.identity.spiffe import SpiffeId
from weft.identity.svid import UntrustedPeer
from weft.kernel.aio import Tasks
from weft.kernel.clock import Clock
from weft.protocol.instance_states import State
from weft.protocol.placeholder_names import OTHER_PLAINTEXT_CALLERS, plaintext_caller
from weft.proxy_rules.headers import CALLER, REBASING

from ..config.admission import (
    Admission,
    ExtAuthz,
    Fault,
    JwtProvider,
    PathPolicy,
    UnderscoreAction,
)
from ..config.snapshot import Inbound, Protocol
from ..control_plane.identity import TlsContexts
from ..errors import AmbiguousRequest, AppUnhealthy, CallerDenied, NotParsed, TokenRefused
from ..h2 import frames
from ..h2.block import NO_EXTRA, Block, Field, Head
from ..h2.outbox import Outbox
from ..h2.placement import missing_from_head, path_prefix_keys
from ..policy.admit import (
    AdmissionResult,
    RefusalKind,
    admit_request,
    clean_head,
    depends_on_path,
    matching_rules,
    normalize_request,
    reserved_headers,
    untrusted_headers,
)
from ..policy.authorize import Authorizer, Verdict
from ..policy.grpc_health import WATCH
from ..policy.instance_health import LONG_AGO, REPORT_S
from ..policy.local_replies import LOCAL_REPLIES, LocalReply
from ..policy.match import Matcher, matcher_inputs
from ..policy.multi_value import OnAmbiguity
from ..policy.normalize import full_head
from ..policy.paths import AmbiguousPath
from ..policy.permissions import matches_on_path
from ..policy.rate_limit import Limiter
from ..policy.tokens import KeySet
from ..policy.tunnels import TunnelCleaner
from ..policy.verdicts import Findings, VerdictCache
from ..telemetry.stats import Direction, Telemetry
from . import reports
from .app_liveness import AppLiveness
from .app_outage import AppOutage
from .app_pools import AppPools
from .connection_manager import CONNECTIONS_MAX, ConnectionManager, is_grpc
from .detect import DetectedProtocol
from .downstream import Downstream
from .exchange import NO_FAST_PATH, SENT_AS_HTTP1, Exchange, Plan, reply_locally
from .ext_authz import Authorizers, CheckContext
from .http1_downstream import Http1Downstream
from .http1_upstream import Http1Upstream
from .inbound_filters import FilterResult, InboundFilters
from .peer import Peer, called_port, verify_handshake
from .request_limit import RequestLimit
from .route_action import source_ip
from .silent_clients import AwaitedRequest, PresumedTcp
from .tcp import TcpDownstream

# Limit on the request body bytes kept for a retry. It must cover two full flow-control windows: one that the
# application received before its GOAWAY, and one that is buffered here.
APP_REPLAY_BYTES_MAX = 256 * 1024
PLAINTEXT_CALLERS_MAX = 64  # the addresses of one port that get their own name in metrics and the graph
_DENIED = LOCAL_REPLIES[CallerDenied]
_NOT_PARSED = LOCAL_REPLIES[NotParsed]
_AMBIGUOUS = LOCAL_REPLIES[AmbiguousRequest]
_UNHEALTHY = LOCAL_REPLIES[AppUnhealthy]
_REPLIES = {
    RefusalKind.DENIED: _DENIED,
    RefusalKind.UNPROVEN: LOCAL_REPLIES[TokenRefused],
    RefusalKind.AMBIGUOUS: _AMBIGUOUS,
}


class InboundManager(ConnectionManager):
    """Serves one port of the application. It authenticates peers and applies the intentions.

    It also serves the port's plaintext listener in permissive mode, so that all callers share its limits.
    """

    direction = Direction.INBOUND
    peer_kind = "mesh"
    names_caller = True  # whether the application gets x-forwarded-client-cert

    def __init__(
        self,
        outbox: Outbox,
        app: AppPools,
        telemetry: Telemetry,
        *,
        tasks: Tasks,
        own: SpiffeId,
        tls: Callable[[], TlsContexts],
        clock: Clock,
        keys: Callable[[JwtProvider], KeySet],
        authorizers: Authorizers,
    ) -> None:
        super().__init__(outbox, app.http2, telemetry)
        self.app = app
        self.liveness = AppLiveness(app)
        self._outage = AppOutage(app, tasks, self._report_state)
        self._reported = State.SERVING
        self._is_reported_down = False
        app.watch(self._outage.on_dial_refused, lambda: self.liveness.is_worth_waiting_for)
        app.changed = self.clear_plan_cache
        self.own = own
        self.authority = own.service.encode()
        self._plaintext_callers: dict[str, str] = {}  # names, by address
        self._tls = tls
        self._clock = clock
        self.wall_time = clock.wall
        self._keys = keys
        self.authorizers = authorizers
        self._ext_authz: ExtAuthz | None = None
        self._authorizer = Authorizer((), False)
        self._http_only = False
        self._configured: Inbound | None = None
        self._limiters: list[tuple[Limiter, Matcher]] = []
        self._faults: list[tuple[Fault, Matcher]] = []
        self._filters_read = frozenset[bytes]()  # what limits and faults read
        self._strict = False  # limits or faults depend on how paths are spelled
        self._distrusted = frozenset[bytes]()
        self._unhealthy = False
        self._is_dialed_directly = False
        self._paths = PathPolicy()
        self._turns_away_until = LONG_AGO
        self._route = ""  # the label that names the port in metrics
        self.limit: RequestLimit | None = None
        self._timeout_s = 0.0  # for the application's response; 0: no limit

    def set_app_health(self, trouble: str) -> None:
        """Records the result of the application's health checks. "" means healthy."""
        self._unhealthy = bool(trouble)
        self.clear_plan_cache()
        self._report_state()
        self.outbox.flush()

    def turn_callers_away(self) -> None:
        """Asks the calling sidecars to avoid this instance for the next REPORT_S seconds.

        A supervisor that cannot update the registry requests this, and repeats the request to extend it.
        """
        self._turns_away_until = self._clock.monotonic() + REPORT_S
        self._report_state()

    def _refuses_as_unhealthy(self) -> bool:
        """Whether new requests are refused because the application fails a health check.

        An instance that is dialled directly takes calls anyway, as a cluster's members need a quorum.
        """
        return self._unhealthy and not self._is_dialed_directly

    def tick(self, tasks: Tasks, silence_max_s: float) -> None:
        self.liveness.tick(tasks, silence_max_s)
        self._report_state(is_anew=self.liveness.has_restarted)

    def _app_state(self) -> State:
        is_failing = self._unhealthy or self._clock.monotonic() < self._turns_away_until
        return State.CHECK_FAILED if is_failing else self.liveness.state

    def _report_state(self, *, is_anew: bool = False) -> None:
        """Sends the application's state to the calling sidecars, if it is not serving normally.

        SERVING is sent once on recovery, and also if `is_anew` is set.
        """
        before, self._reported = self._reported, self._app_state()
        was_down = self._is_reported_down
        self._is_reported_down = self._outage.is_down or self._refuses_as_unhealthy()
        has_recovered = (before.rank and not self._reported.rank) or (was_down and not self._is_reported_down)
        self.telemetry.set_app_busy(self, self.liveness.is_under_load)
        if is_anew or has_recovered:
            reports.send(self.connections, reports.frame(State.SERVING))
        if trouble := self._trouble_frames():
            reports.send(self.connections, trouble)

    def _trouble_frames(self) -> bytes:
        state = b"" if self._reported is State.SERVING else reports.frame(self._reported)
        return state + (reports.APP_DOWN_FRAME if self._is_reported_down else b"")

    def greet(self, conn: Downstream) -> None:
        if trouble := self._trouble_frames():
            conn.send(trouble)
        if self.limit is not None:
            conn.send_frame(frames.QUEUE, frames.ROOM, 0, b"")

    def on_queue_frame(self, conn: Downstream, flag: int, exchange: Exchange | None) -> None:
        state = exchange.request_state if exchange is not None else None
        if flag == frames.WAITING and state is not None and state.slot is not None:
            state.slot.hand_back()
        elif flag == frames.ROOM and self.limit is not None:
            self.limit.report_room(conn)

    def set_limit(self, limit: RequestLimit | None) -> None:
        if limit is not self.limit:
            self.limit = limit
            self.clear_plan_cache()

    def tunnels(self) -> list[Http1Upstream]:
        conns = (*self.app.tcp.connector.connections(), *self.app.http1.connector.connections())
        return [conn for conn in conns if isinstance(conn, Http1Upstream) and conn.tunnel and conn.streams]

    def accept_plaintext(self) -> asyncio.BaseProtocol:
        assert self._configured is not None
        if self._configured.app_protocol is Protocol.TCP and not self._http_only:
            return TcpDownstream(self.outbox, self)
        return self.sniff(self._choose_protocol)

    def has_dialled_instance(self, conn: Downstream) -> bool:
        return conn.tls_peer is None

    def drain_plaintext(self) -> None:
        """Asks the plaintext callers to leave. Their open requests finish."""
        for conn in list(self.connections):
            if conn.tls_peer is None:
                conn.drain()
        self.outbox.flush()

    def _choose_protocol(self, detected: DetectedProtocol) -> asyncio.Protocol:
        if detected is DetectedProtocol.SILENT:
            silent = AwaitedRequest if self._http_only else PresumedTcp
            return silent(self.outbox, self, self._choose_protocol)
        if detected is DetectedProtocol.HTTP2:
            return Downstream(self.outbox, self)
        is_http = detected is DetectedProtocol.HTTP1 or self._http_only
        return (Http1Downstream if is_http else TcpDownstream)(self.outbox, self)

    def authenticate(self, conn: Downstream) -> bool:
        assert conn.aio is not None
        if self._authorizer.plaintext.allowed and conn.aio.get_extra_info("ssl_object") is None:
            conn.verdict = self._authorizer.plaintext
            return True
        try:
            conn.tls_peer = verify_handshake(conn.aio, self._tls(), self._clock.wall(), called_port(conn.aio))
        except UntrustedPeer as error:
            self.conn_stats.count_refusal("untrusted")
            conn.report("untrusted", problem=str(error))
            return False
        conn.allows_connect = True
        conn.verdict = self._authorizer.decide(conn.tls_peer.identity, conn.tls_peer.cluster)
        return True

    # --- deciding ------------------------------------------------------------------------------------

    def build_plan(self, conn: Downstream, head: Head) -> Plan:
        caller = conn.tls_peer
        verdict = conn.verdict
        assert verdict is not None
        source = self._source_of(conn)
        forwarded = self._xfcc_value(caller)
        clean = read = clean_head(head, self._distrusted, forwarded)
        with suppress(AmbiguousPath):  # `_evaluate_request` refuses it
            read = normalize_request(verdict, clean, self._paths, self._strict)
        fields = tuple(self._headers_for_app(read))
        if forwarded:
            fields += ((CALLER, forwarded),)
        series = self.telemetry.series(self.direction, source, self.own.service, self._route)
        grpc = is_grpc(head)
        marks_http1 = conn.peer_is_sidecar if caller else not isinstance(conn, Http1Downstream)
        plan = Plan(fields, self.app.pool_for(head, grpc, marks_http1), series, grpc, head.method == b"HEAD")
        if grpc:
            plan.method = self.telemetry.recent.methods.confirmed(series.call.source, head.path)
            if plan.method is None:
                plan.ok_status = NO_FAST_PATH  # so that `abnormal_completion` can record the method
        elif verdict.allowed and not plan.is_tunnel:
            plan.paths = self.telemetry.recent.paths
        if plan.pool is self.app.http2:
            plan.replay_max = APP_REPLAY_BYTES_MAX
        evaluate = partial(self._evaluate_request, verdict, source)
        timeout_s = 0.0 if head.method == b"CONNECT" else self._timeout_s
        identity = str(caller.identity) if caller else ""
        checked = CheckContext(self._ext_authz, fields, identity, str(self.own)) if self._ext_authz else None
        reads = self._filters_read
        matcher_reads = self._filters_read
        if verdict.per_request is not None:
            reads = reads | verdict.per_request.reads
            matcher_reads = matcher_reads | verdict.per_request.matcher_reads
        varying = missing_from_head(reads, self.head_fields)
        if not varying:
            findings, result = evaluate(clean, Block(head, NO_EXTRA), self.wall_time())
            if not findings:  # a token may expire
                plan.refusal = result.refusal
                needs_filters = (
                    result.limiters or result.faults or timeout_s or checked or self.bans_underscore()
                )
                if result.refusal or not (needs_filters or self.limit is not None):
                    return plan
        verdicts = VerdictCache(clean, varying & matcher_reads, evaluate)
        limited = identity or source  # the key of a rate limit per caller
        plan.on_request = InboundFilters(self, limited, verdicts, varying, timeout_s, checked).on_request
        return plan

    def _source_of(self, conn: Downstream) -> str:
        """Returns the caller's name in rate limits, faults and labels."""
        if conn.tls_peer is not None:
            return conn.tls_peer.name
        address = source_ip(conn)
        if address and len(self._plaintext_callers) < PLAINTEXT_CALLERS_MAX:
            self._plaintext_callers.setdefault(address, plaintext_caller(address))
        return self._plaintext_callers.get(address, OTHER_PLAINTEXT_CALLERS)

    def _evaluate_request(
        self, verdict: Verdict, source: str, head: Head, sent: Block, wall: float
    ) -> tuple[Findings, FilterResult]:
        """Applies the intentions to a request from `source`, and selects its rate limits and faults.

        Also returns the results of the JWT checks. `head` must hold every field that a matcher reads.
        """
        arrived = admit_request(verdict, head, source, wall, self._paths, self._strict, sent)
        findings = arrived.request_verdict.findings if arrived.request_verdict else ()
        refusal = _refusal_reply(arrived)
        if verdict.allowed and head.method == b"CONNECT" and self._http_only:
            # This replaces any denial, because it makes the caller's sidecar wait for an HTTP request.
            refusal = _NOT_PARSED
        if refusal is None and self._refuses_as_unhealthy():
            refusal = _UNHEALTHY
        limiters = matching_rules(self._limiters, arrived.head, source) if self._limiters else ()
        faults = matching_rules(self._faults, arrived.head, source) if self._faults else ()
        if faults and arrived.head.path == WATCH:  # one fault would stop all calls of its client
            faults = [fault for fault in faults if matches_on_path(fault.match)]
        return findings, FilterResult(refusal, limiters, faults, findings)

    def tunnel_cleaner(self, conn: Downstream) -> TunnelCleaner | None:
        """Returns the filter that removes reserved headers from a TCP stream, or None for a `tcp` port.

        Only this side's declared protocol turns the filter off, because any caller can choose to send a TCP
        stream.
        """
        assert self._configured is not None
        if self._configured.app_protocol is Protocol.TCP:
            return None
        caller = self._xfcc_value(conn.tls_peer) if self.names_caller else b""
        return TunnelCleaner(caller, lambda: self.reserved_headers, self.header_list_max)

    def _xfcc_value(self, caller: Peer | None) -> bytes:
        return f"By={self.own};Hash={caller.fingerprint};URI={caller.identity}".encode() if caller else b""

    def _headers_for_app(self, head: Head) -> Iterator[Field]:
        drops_underscored = self._paths.underscored is UnderscoreAction.DROP
        for field in head.fields:
            if field[0] not in self.reserved_headers and not (drops_underscored and b"_" in field[0]):
                yield field

    def check_underscores(self, exchange: Exchange) -> LocalReply | None:
        """Handles underscores in the uncached (`extra`) header names: drops them or returns a refusal."""
        underscored = self._paths.underscored
        extra = exchange.block.extra
        if underscored is UnderscoreAction.ALLOW or not any(b"_" in literal.name for literal in extra):
            return None
        if underscored is UnderscoreAction.REJECT:
            return _AMBIGUOUS.with_detail("a header has '_' in its name")
        exchange.block = Block(exchange.block.head, extra.without(lambda name: b"_" in name))
        return None

    def bans_underscore(self) -> bool:
        return self._paths.underscored is not UnderscoreAction.ALLOW

    # --- configuration -------------------------------------------------------------------------------

    def configure(self, inbound: Inbound, beside: InboundManager | None = None) -> None:
        """Applies a new inbound configuration, and authorizes every open connection again.
        The manager shares its rate limits with `beside`, which serves another port of the instance."""
        if inbound == self._configured:  # keep the cached plans
            return
        if self._configured is not None and self._configured.app != inbound.app:
            self.liveness.reset()
        self._configured = inbound
        self._is_dialed_directly = inbound.app_policy.dialed_directly
        self._paths = inbound.admission.paths
        self._route = inbound.port and f"port/{inbound.port}"
        self._authorizer = Authorizer(
            inbound.rules,
            inbound.default_allow,
            inbound.admission,
            self._keys,
            is_permissive=inbound.plaintext is not None,
        )
        if inbound.plaintext is None:
            self.abort_undetected()
        self.reserved_headers = reserved_headers(inbound.admission) | {SENT_AS_HTTP1[0]}
        self._ext_authz = inbound.admission.ext_authz
        if self._ext_authz or any(
            matches_on_path(permission.match) for rule in inbound.rules for permission in rule.permissions
        ):
            self.reserved_headers |= REBASING
        http = inbound.app_protocol not in (Protocol.UNKNOWN, Protocol.TCP)
        self._http_only = inbound.parsed_only or http
        self._set_limits_and_faults(inbound.admission, beside or self)
        self._timeout_s = inbound.app_policy.request_timeout_s
        self.connections_max = inbound.connections_max or CONNECTIONS_MAX
        self.tcp_idle_s = inbound.app_policy.tcp_idle_s
        self.app.limit_streams(self.connections_max)
        self.clear_plan_cache()
        self._filters_read = matcher_inputs(matcher for _, matcher in (*self._limiters, *self._faults))
        reads = self._authorizer.reads | self._filters_read
        self._distrusted = untrusted_headers(inbound.admission) & reads
        self.set_head_fields(path_prefix_keys(reads) | self.reserved_headers)
        for conn in list(self.connections):
            self._reauthorize(conn)

    def _set_limits_and_faults(self, admission: Admission, owner: InboundManager) -> None:
        """Installs the rate limits and faults. Unchanged rate limits keep their token buckets."""
        existing = {limiter.limit: limiter for limiter, _ in owner._limiters}
        self._limiters = [
            (existing.get(limit, Limiter(limit)), Matcher(limit.match, OnAmbiguity.HOLDS))
            for limit in admission.limits
        ]
        self._faults = [(fault, Matcher(fault.match)) for fault in admission.faults]
        self._strict = depends_on_path(admission)

    def _reauthorize(self, conn: Downstream) -> None:
        """Ends open streams that the intentions now deny. Drains the connection if its caller is denied."""
        peer = conn.tls_peer
        verdict = self._authorizer.decide(peer.identity, peer.cluster) if peer else self._authorizer.plaintext
        conn.verdict = verdict
        if not (peer or verdict.allowed):
            conn.abort_with("denied", problem="the service is no longer permissive", setting="MutualTLSMode")
            return
        for stream in list(conn.streams.values()):
            assert isinstance(stream, Exchange)
            if reply := self._reauthorize_stream(verdict, conn, stream):
                reply_locally(stream, reply)
        if not verdict.allowed:
            conn.drain()

    def _reauthorize_stream(
        self, verdict: Verdict, conn: Downstream, exchange: Exchange
    ) -> LocalReply | None:
        """Returns the refusal for an open stream, or None. Its JWT need only have been valid at its start."""
        if not verdict.allowed:
            return denial_reply(verdict.reason)
        if self._http_only and exchange.block.head.method == b"CONNECT":
            return _NOT_PARSED
        if verdict.per_request is None:
            return None
        began = self._clock.wall() - (self.outbox.clock() - exchange.started)
        head = clean_head(full_head(exchange.block), self._distrusted, self._xfcc_value(conn.tls_peer))
        admitted = admit_request(verdict, head, self._source_of(conn), began, self._paths, self._strict)
        return _refusal_reply(admitted)


def _refusal_reply(arrived: AdmissionResult) -> LocalReply | None:
    if arrived.refused is None:
        return None
    return _REPLIES[arrived.refused].with_detail(arrived.reason)


def denial_reply(reason: str) -> LocalReply:
    return _DENIED.with_detail(reason)
