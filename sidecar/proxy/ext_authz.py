"""Holds a request while its external authorisers are asked. A check is a call of the mesh like any other,
with the authoriser's routes, retries and metrics."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, cast

from ..config.admission import ExtAuthz
from ..errors import AuthorizerFailed, ConnectionsFull, NotAuthorized, PendingFull, RequestsFull
from ..h2.block import NO_EXTRA, Block, Field
from ..h2.codec import BlockDecoder, BlockEncoder
from ..h2.connection import NO_LIMIT
from ..h2.decoder import Decoder
from ..h2.errors import ErrorCode
from ..h2.fields import request_head
from ..h2.frames import DATA, END_STREAM, FRAME_BYTES_MAX
from ..h2.outbox import Outbox
from ..h2.settings import STREAM_WINDOW_BYTES
from ..h2.stream import CLOSED, RECV_DONE, Stream
from ..policy import ext_authz
from ..policy.ext_authz import BODY_BYTES_MAX, Allowed, CheckInput, CheckResult, Failed, Party
from ..policy.header_edits import with_path
from ..policy.local_replies import (
    DEADLINE_EXCEEDED,
    LOCAL_REPLIES,
    PERMISSION_DENIED,
    UNAUTHENTICATED,
    UNAVAILABLE,
    Response,
)
from ..policy.response_filter import all_fields
from ..telemetry.counters import AUTHORIZATIONS
from .connection_manager import ConnectionManager
from .cuts import log_throttled
from .downstream import Downstream
from .exchange import Exchange, count_call, edit_response, reply_locally, respond
from .holding import hold_request
from .http1_downstream import Http1Downstream
from .internal_downstream import FieldRecorder
from .outbound import OutboundManager
from .request_state import arm_timer, request_state_of
from .start import start_request
from .tcp import socket_addresses
from .unframed import OPEN_WINDOW

CHECKS_MAX = 4096  # under way in one process; a check outlives a client that leaves, until its time-out
_DENIED = LOCAL_REPLIES[NotAuthorized]
_FAILED = LOCAL_REPLIES[AuthorizerFailed]
_OVER_LIMIT = {
    LOCAL_REPLIES[error_type].reason for error_type in (ConnectionsFull, RequestsFull, PendingFull)
}


class CheckContext(NamedTuple):
    """The inputs of an external authorisation check that all requests with the same `Head` share.

    `fields` are the head's fields in the form that the authoriser may trust.
    """

    authorizer: ExtAuthz
    fields: tuple[Field, ...]
    principal: str = ""
    own_principal: str = ""
    address: str = ""  # of the client, if a trusted proxy has named it
    keeps_path: bool = True  # otherwise `fields` have the whole path, and the request adds only its query


Proceed = Callable[[Exchange, Allowed], None]
"""Edits, counts and sends an allowed request."""


@dataclass(slots=True)
class _Check:
    authorizer: ExtAuthz
    request: CheckInput
    done: Callable[[CheckResult], None]
    fields: tuple[Field, ...] = ()
    body: bytes = b""


class CheckingDownstream(Downstream):
    """An in-process client, without a socket, that sends the requests to external authorisers.

    It collects each response.
    """

    def __init__(self, outbox: Outbox, manager: ConnectionManager) -> None:
        super().__init__(outbox, manager)
        self.window = OPEN_WINDOW
        self.shared_max = NO_LIMIT
        self._checks: dict[int, _Check] = {}

    def make_codec(self, manager: ConnectionManager) -> tuple[BlockDecoder, BlockEncoder]:
        return Decoder(requests=True), FieldRecorder()

    def send_check(self, manager: OutboundManager, check: _Check) -> None:
        head, body = ext_authz.build_request(check.authorizer, check.request, manager.authority)
        sid = self.next_sid = self.next_sid % OPEN_WINDOW + 2
        plan = manager.build_plan(self, head)
        call = self.streams[sid] = Exchange(
            self, sid, OPEN_WINDOW, plan, Block(head, NO_EXTRA), self.outbox.now
        )
        call.state = 0 if body else RECV_DONE
        call.recv_window = OPEN_WINDOW
        self._checks[sid] = check
        call.credited = OPEN_WINDOW - STREAM_WINDOW_BYTES  # the metrics count bytes by the window
        start_request(call, plan)
        state = request_state_of(call)
        state.deadline = min(state.deadline, call.started + check.authorizer.timeout_s)
        arm_timer(call, state)
        while body and call.state != CLOSED:
            piece = body[:FRAME_BYTES_MAX]
            body = body[FRAME_BYTES_MAX:]
            self.on_data(call, piece, 0 if body else END_STREAM, len(piece))

    def write_block(self, sid: int, block: bytes, end: int) -> None:
        fields = cast(FieldRecorder, self.encoder).last
        if fields and fields[0][0] == b":status":
            self._checks[sid].fields = fields

    def send_frame(self, kind: int, flags: int, sid: int, payload: bytes) -> None:
        self.window = OPEN_WINDOW
        if kind == DATA and len((check := self._checks[sid]).body) <= BODY_BYTES_MAX:
            check.body += payload

    def send(self, frame: bytes) -> None:
        """Discards the frame. Window updates and resets have no receiver, since there is no socket."""

    def report(self, reason: str, **fields: object) -> None:
        """Does nothing, because `Authorizers` logs each failure with its cause."""

    def on_stream_closed(self, stream: Stream) -> None:
        super().on_stream_closed(stream)
        if check := self._checks.pop(stream.sid, None):
            self.outbox.call_soon(partial(check.done, _check_result(cast(Exchange, stream), check)))

    def cancel_all(self) -> None:
        for call in list(self.streams.values()):
            self._on_cancelled(cast(Exchange, call), ErrorCode.CANCEL)


def _check_result(call: Exchange, check: _Check) -> CheckResult:
    is_down = call.http_status >= 500 or call.grpc_status in (UNAVAILABLE, DEADLINE_EXCEEDED)
    if call.reason == "denied":
        return Failed("intentions deny this service's calls to the authorizer; allow them", is_down)
    if call.reason:  # a sidecar has answered, not the authoriser
        return Failed(f"a proxy ended the call: {call.reason}", is_down and call.reason not in _OVER_LIMIT)
    if not check.fields or call.details.is_cut:
        return Failed("the call was reset; check that Protocol fits the authorizer", is_down)
    if not check.authorizer.is_grpc:
        if call.grpc_status >= 0:
            return Failed('it speaks gRPC; set Protocol = "grpc"')
        return ext_authz.parse_http_response(check.authorizer, call.http_status, check.fields, check.body)
    if call.grpc_status:
        return Failed(f"it answered {call.http_status} with gRPC status {call.grpc_status}", is_down)
    return ext_authz.parse_grpc_response(check.authorizer, check.request.head, check.body)


class Authorizers:
    """Asks external authorisers about the requests of one process.

    `upstreams` is the engine's table of outbound managers, which changes with the snapshot.
    """

    def __init__(
        self, manager: ConnectionManager, upstreams: Mapping[str, OutboundManager], wall: Callable[[], float]
    ) -> None:
        self._telemetry = manager.telemetry
        self._upstreams = upstreams
        self._wall = wall
        self.downstream = CheckingDownstream(manager.outbox, manager)

    def check(self, exchange: Exchange, checked: CheckContext, proceed: Proceed) -> None:
        """Pauses a request, asks its external authoriser, and calls `proceed` if the request is allowed.

        The metrics must not have counted the request yet. Its body is buffered up to its flow-control window.
        """
        authorizer = checked.authorizer
        request = self._build_request(exchange, checked)
        release = hold_request(exchange)

        def apply(verdict: CheckResult) -> None:
            if granted := self._apply_result(exchange, authorizer, verdict):
                proceed(exchange, granted)

        def conclude(verdict: CheckResult) -> None:
            release(partial(apply, verdict))

        def on_first_verdict(verdict: CheckResult) -> None:
            if again := ext_authz.second_check(authorizer, request, verdict):
                self._start_check(_Check(authorizer, again, conclude))
            else:
                conclude(verdict)

        self._start_check(_Check(authorizer, request, on_first_verdict))

    def _build_request(self, exchange: Exchange, checked: CheckContext) -> CheckInput:
        extra = exchange.block.extra
        ends = socket_addresses(exchange.conn)
        rest = extra.path if checked.keeps_path else b"".join(extra.path.partition(b"?")[1:])
        path = dict(checked.fields)[b":path"] + rest
        client, server = ends or (("", 0), ("", 0))
        return CheckInput(
            request_head(all_fields(with_path(checked.fields, path), extra)),
            Party(checked.address or client[0], client[1], checked.principal),
            Party(*server, checked.own_principal),
            "HTTP/1.1" if isinstance(exchange.conn, Http1Downstream) else "HTTP/2",
            self._wall(),
        )

    def _start_check(self, check: _Check) -> None:
        if check.authorizer.upstream not in self._upstreams:
            check.done(Failed("it is not an upstream of this proxy; see `weft proxies`"))
        elif len(self.downstream.streams) >= CHECKS_MAX:
            check.done(Failed(f"{CHECKS_MAX} checks are already in progress"))
        else:
            self.downstream.send_check(self._upstreams[check.authorizer.upstream], check)

    def _apply_result(self, exchange: Exchange, authorizer: ExtAuthz, verdict: CheckResult) -> Allowed | None:
        name = authorizer.upstream
        result = "allowed" if isinstance(verdict, Allowed) else "denied"
        if isinstance(verdict, Failed):
            log_throttled(
                self._telemetry, "authoriser failed", name, authorizer=name, problem=verdict.problem
            )
            result = "failed"
            if verdict.is_outage and authorizer.allows_on_failure:
                result = "failed_open"
                verdict = ext_authz.make_allowed(authorizer)
        self._telemetry.count(AUTHORIZATIONS, name, result).value += 1
        if isinstance(verdict, Allowed):
            if verdict.response:
                edit_response(exchange, verdict.response)
            return verdict
        count_call(exchange)
        if isinstance(verdict, Response):
            _deny(exchange, verdict)
        else:
            status = authorizer.status_on_error
            reply_locally(exchange, _FAILED._replace(http_status=status, grpc_status=_grpc_status(status)))
        return None


def _deny(exchange: Exchange, denial: Response) -> None:
    if exchange.plan.grpc:
        reply_locally(exchange, _DENIED._replace(grpc_status=_grpc_status(denial.status)))
        return
    exchange.plan.series.count_refusal(_DENIED.reason)
    exchange.reason = _DENIED.reason
    respond(exchange, denial._replace(fields=(*denial.fields, (b"x-weft-reason", _DENIED.reason.encode()))))


def _grpc_status(http_status: int) -> int:
    """Returns the gRPC status for a denied or failed authorisation whose HTTP status is `http_status`.

    A redirect gives UNAUTHENTICATED, because a gRPC client cannot follow it to a sign-in page.
    """
    if http_status == 401 or http_status // 100 == 3:
        return UNAUTHENTICATED
    return UNAVAILABLE if http_status >= 500 or http_status == 429 else PERMISSION_DENIED
