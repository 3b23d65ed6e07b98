# Hot path: bench/switch.py
"""An exchange is one proxied request: the caller's stream, paired with an upstream stream."""

from collections import deque
from collections.abc import Callable, Mapping, Sized
from typing import TYPE_CHECKING, Protocol
from urllib.parse import quote

from ..config.traffic import Address, RetryPolicy
from ..errors import CallerDenied
from ..h2 import frames
from ..h2.block import NO_EXTRA, Block, Field
from ..h2.connection import REPLAY_BYTES_MAX
from ..h2.errors import ErrorCode
from ..h2.fields import header_list_size, response_head
from ..h2.flow import drop_parked, park_body, park_frame, send_parked
from ..h2.outbox import NEVER
from ..h2.settings import STREAM_WINDOW_BYTES
from ..h2.stream import CLOSED, CLOSED_STREAM, RECV_DONE, SENT_DONE, Stream, no_connection
from ..policy.header_edits import HeaderEditor
from ..policy.hedging import RecentAnswers
from ..policy.instance_health import InstanceHealth
from ..policy.local_replies import (
    DEADLINE_EXCEEDED,
    INTERNAL,
    LOCAL_REPLIES,
    NOT_RESET,
    STALE,
    UNSERVED,
    LocalReply,
    Response,
)
from ..policy.response_filter import ResponseEdit, ResponseFilter
from ..policy.results import Result
from ..policy.retry import RetryBudget
from ..policy.trace_context import SpanIds
from ..telemetry.stats import PathStats, PoolSeries, Series
from . import grpc_go

if TYPE_CHECKING:
    from .downstream import Downstream
    from .request_state import RequestState

# grpc-message is percent-encoded, except for printable ASCII other than "%" (gRPC's PROTOCOL-HTTP2).
_PRINTABLE = "".join(map(chr, range(0x20, 0x7F))).replace("%", "")
DENIED = LOCAL_REPLIES[CallerDenied]
# The RST_STREAM code for a call that is denied mid-response. gRPC reads it as PERMISSION_DENIED.
DENIAL_CODE = ErrorCode.INADEQUATE_SECURITY
_NO_SHADOWS: Mapping[Destination, Plan] = {}
_CONNECT = b":method", b"CONNECT"
GRPC_HEAD = (b":status", b"200"), (b"content-type", b"application/grpc")
SENT_AS_HTTP1 = b"x-weft-http1", b"1"  # passes only between sidecars; see `h2.settings.VERSIONS`
NO_FAST_PATH = -2  # a `Plan.ok_status` that no call has, so `abnormal_completion` counts every call
HANDED_BACK = "handed_back"  # the `reason` of a request that another instance will count
OnEnd = Callable[["Exchange", float], None]  # gets an ended request and its duration in seconds


class Destination(Protocol):
    """What a request needs of the pool to which it goes. `pool.Pool` provides it."""

    name: str
    series: PoolSeries
    random: Callable[[], float]
    requests: int
    serves_grpc: bool
    is_remote: bool

    @property
    def live(self) -> Sized: ...

    def send(self, exchange: Exchange) -> None: ...


class Instance(Protocol):
    """What a request needs of the instance to which it was sent. `endpoint.Endpoint` provides it."""

    key: str
    address: Address
    active: int
    health: InstanceHealth

    @property
    def pool(self) -> Destination: ...

    def record(self, result: Result) -> None: ...

    def count_failure(self) -> None: ...

    def abandon(self, exchange: Exchange) -> None: ...


class Plan:
    """How to handle the requests that share a head, on one connection and under one snapshot."""

    __slots__ = (
        "answers", "budget", "editor", "fields", "fields_size", "grpc", "head_only", "http1_fields",
        "is_tunnel", "method", "mirror_plans", "ok_status", "on_request", "paths", "pool", "refusal",
        "replay_max", "retry", "series", "uses_grpc_timeout",
    )  # fmt: skip

    def __init__(
        self, fields: tuple[Field, ...], pool: Destination, series: Series, grpc: bool, head_only: bool
    ) -> None:
        self.set_fields(fields)
        self.http1_fields: tuple[Field, ...] = ()  # the same with SENT_AS_HTTP1, if that applies
        self.pool = pool
        self.series = series
        self.grpc = grpc
        self.head_only = head_only  # a HEAD request: the response has no body, whatever it declares
        self.is_tunnel: bool = _CONNECT in fields[:5]  # includes extended CONNECT; pseudo-headers come first
        # The fast path counts calls that end with this gRPC status, and `abnormal_completion` the others.
        self.ok_status: int = NO_FAST_PATH if self.is_tunnel else 0 if grpc else -1
        self.method: Series | None = None  # the per-method series of an inbound gRPC call
        self.paths: PathStats | None = None  # counts any other inbound request by its path
        self.refusal: LocalReply | None = None
        # If set, this runs for each request in place of `pool.send`. It sends, answers or delays the request.
        self.on_request: Callable[[Exchange], None] | None = None
        self.uses_grpc_timeout = False
        self.answers: RecentAnswers | None = None  # of an outbound gRPC call's upstream
        self.retry: RetryPolicy | None = None  # None: retry once, and only if surely unprocessed
        self.budget: RetryBudget | None = None  # limits concurrent retries; None: no limit
        self.replay_max = REPLAY_BYTES_MAX  # bytes of the body that are kept for a retry
        self.editor: HeaderEditor | None = None  # edits response heads
        self.mirror_plans: Mapping[Destination, Plan] = _NO_SHADOWS

    def set_fields(self, fields: tuple[Field, ...]) -> None:
        self.fields = fields  # the head to forward
        self.fields_size: int = header_list_size(fields)


class CallDetails:
    """Extra facts for the metrics of a long or failed call."""

    __slots__ = (
        "grpc_message", "is_cut", "is_drained", "is_lost_hedge", "is_stalled", "request_bytes",
        "response_bytes", "sent_at", "waited_for",
    )  # fmt: skip

    def __init__(self) -> None:
        self.grpc_message = b""  # as it was sent; kept only while a tap or the access log may want it
        self.is_cut = False  # the caller got a reset instead of a complete response
        self.is_drained = False  # our own drain cut it, so no instance is to blame
        self.is_lost_hedge = False  # the caller cancelled it because another attempt was answered
        self.is_stalled = False  # the caller left while a response with a declared length was stalled
        self.waited_for: Instance | None = None  # the call ended while it waited to connect to this instance
        self.request_bytes = 0  # counted so far
        self.response_bytes = 0
        self.sent_at = -NEVER  # when the request's bytes were last seen to grow


NO_DETAILS = CallDetails()  # shared, so write only to what `get_details` returns


class Exchange(Stream):
    """The caller's stream of one proxied request; its `peer` is the stream to the instance."""

    __slots__ = (
        "attempts",
        "block",
        "details",
        "due",
        "endpoint",
        "grpc_status",
        "http_status",
        "on_end",
        "open_before",
        "plan",
        "queued_on",
        "reason",
        "request_state",
        "responded",
        "response_filter",
        "span",
        "started",
    )

    conn: Downstream
    endpoint: Instance | None
    queued_on: Instance | None
    request_state: RequestState | None
    on_end: OnEnd | None
    span: SpanIds | None  # the request's ids in a sampled trace; set together with `on_end`
    details: CallDetails
    response_filter: ResponseFilter | None

    def __init__(
        self, conn: Downstream, sid: int, window: int, plan: Plan, block: Block, started: float
    ) -> None:
        # This repeats Stream.__init__, to save each request a call.
        self.conn = conn
        self.sid = sid
        self.state = 0
        self.window = window
        self.recv_window = STREAM_WINDOW_BYTES
        self.unacked_bytes = 0
        self.parked = None
        self.replay = []
        self.transcode = None
        self.boundaries = None
        self.buffer = None
        self.replay_bytes = 0
        self.precredited = 0
        self.parked_bytes = 0
        self.headers_received = True
        self.body_left = block.content_length()
        self.credited = 0
        self.peer = CLOSED_STREAM
        self.plan = plan
        self.block = block
        self.started = started
        self.responded = False  # a response head has been passed on
        self.attempts = 1
        self.endpoint = None  # the instance that it was sent to
        self.open_before = 0  # our other open calls at that instance when it got this one
        self.queued_on = None  # the instance whose connection it waits for
        self.grpc_status = -1
        self.http_status = 0
        self.due = NEVER  # when its next timer expires
        self.request_state = None  # only for requests with time-outs, retries or mirrors
        self.on_end = None
        self.details = NO_DETAILS
        self.response_filter = None
        self.reason = ""  # why a sidecar (ours or the called one) answered the request itself


def count_call(exchange: Exchange) -> None:
    series = exchange.plan.series
    series.requests += 1
    series.active += 1


def get_details(exchange: Exchange) -> CallDetails:
    if exchange.details is NO_DETAILS:
        exchange.details = CallDetails()
    return exchange.details


def hash_of(exchange: Exchange) -> int | None:
    return None if exchange.request_state is None else exchange.request_state.hash_key


def edit_response(exchange: Exchange, edits: tuple[ResponseEdit, ...]) -> None:
    if exchange.response_filter is None:
        exchange.response_filter = ResponseFilter()
    exchange.response_filter.edits += edits


def keep_grpc_message(exchange: Exchange, message: bytes) -> None:
    if exchange.on_end is not None:
        get_details(exchange).grpc_message = message


def reset_caller(exchange: Exchange, code: int, grpc_status: int) -> None:
    """Resets the caller's stream. The call counts as failed, unless its whole response was sent.

    `grpc_status` is the status that a gRPC client derives from `code`.
    """
    if not exchange.state & SENT_DONE:
        exchange.grpc_status = grpc_status
        get_details(exchange).is_cut = True
    exchange.conn.reset_stream(exchange, code)


def mark_drain_timeout(exchange: Exchange) -> None:
    """Marks an unfinished call as cut by our drain, so that it counts as failed and not as cancelled."""
    if not exchange.state & SENT_DONE:
        details = get_details(exchange)
        details.is_cut = True
        details.is_drained = True


def reply_locally(exchange: Exchange, reply: LocalReply, message: str = "", *, setting: str = "") -> None:
    """Ends the exchange with a local reply: trailers for gRPC, otherwise a bare status.

    Sends RST_STREAM if `reply` asks for it or it is too late to reply. `setting` names the exceeded limit.
    """
    cancel_upstream(exchange, ErrorCode.CANCEL)
    if exchange.state == CLOSED:
        return
    state = exchange.request_state
    if reply.reset_code == ErrorCode.REFUSED_STREAM and state is not None and state.may_be_seen:
        reply = STALE  # REFUSED_STREAM would promise that no application has seen the request
    exchange.plan.series.count_refusal(reply.reason)
    if exchange.state & SENT_DONE:  # the response is complete, so only stop the upload
        exchange.conn.reset_stream(exchange, ErrorCode.NO_ERROR)
        return
    message = message or reply.grpc_message
    breaks_off = exchange.responded and not exchange.conn.closing
    # A deadline that the caller has set is not reported as a cut.
    if setting or (breaks_off and reply.grpc_status != DEADLINE_EXCEEDED):
        cause = {"setting": setting} if setting else {"problem": message}
        exchange.conn.report(reply.reason, destination=exchange.plan.series.call.destination, **cause)
    if exchange.responded and is_grpc_web(exchange):
        exchange.grpc_status = reply.grpc_status
        exchange.reason = reply.reason
        end_grpc_web(exchange, _local_reply_fields(exchange, reply, message))
        return
    drop_parked(exchange, exchange.conn.outbox)
    exchange.grpc_status = reply.grpc_status
    exchange.reason = reply.reason
    if not exchange.responded:
        if reply.reason in UNSERVED:
            exchange.conn.on_unserved(exchange.plan.series.call.destination, message)
        if exchange.plan.grpc:
            exchange.http_status = 200
        else:
            exchange.grpc_status = -1
            exchange.http_status = reply.http_status
    if reply.reset_code != NOT_RESET and not exchange.responded:
        exchange.conn.reset_stream(exchange, reply.reset_code)
    elif fields := _local_reply_fields(exchange, reply, message):
        end_with_fields(exchange, fields)
    else:
        code = DENIAL_CODE if reply.reason == DENIED.reason else ErrorCode.INTERNAL_ERROR
        reset_caller(exchange, code, reply.grpc_status)


def end_with_fields(exchange: Exchange, fields: tuple[Field, ...]) -> None:
    """Ends the exchange with the head or the trailers of a local reply. Nothing may be parked on it."""
    if grpc_go.end_within_message(exchange, fields):
        return
    write_local_head(exchange, fields, frames.END_STREAM)
    exchange.state |= SENT_DONE
    if exchange.state == CLOSED:
        exchange.conn.on_stream_closed(exchange)
    else:  # stop the upload without an error (RFC 9113 section 8.1)
        exchange.conn.reset_stream(exchange, ErrorCode.NO_ERROR)


def write_local_head(exchange: Exchange, fields: tuple[Field, ...], end: int) -> None:
    extra = NO_EXTRA
    if exchange.response_filter is not None and not exchange.responded:
        block = exchange.response_filter.edit_head(Block(response_head(fields), extra))
        fields = block.head.fields
        extra = block.extra
    exchange.conn.write_block(exchange.sid, exchange.conn.encoder.encode(fields, extra), end)


def respond(exchange: Exchange, response: Response) -> None:
    """Ends an unanswered exchange with a whole response, as fast as the caller's windows allow."""
    has_length = response.status not in (204, 304)
    length = ((b"content-length", b"%d" % len(response.body)),) if has_length else ()
    write_local_head(exchange, ((b":status", b"%d" % response.status), *length, *response.fields), 0)
    exchange.http_status = response.status
    exchange.responded = True
    _finish_response(exchange, response.body if has_length and not exchange.plan.head_only else b"")


def is_grpc_web(exchange: Exchange) -> bool:
    return exchange.response_filter is not None and exchange.response_filter.web is not None


def end_grpc_web(exchange: Exchange, trailers: tuple[Field, ...]) -> None:
    """Sends the trailers as the last message. Within another message, they would become its content."""
    assert exchange.response_filter is not None and exchange.response_filter.web is not None
    encoder = exchange.response_filter.web
    has_ended = exchange.peer.conn is None
    if encoder.is_between_messages and not has_ended:
        _finish_response(exchange, encoder.encode_trailers(trailers))
    else:
        cancel_upstream(exchange, ErrorCode.CANCEL)
        reset_caller(exchange, ErrorCode.INTERNAL_ERROR, exchange.grpc_status or INTERNAL)


def _finish_response(exchange: Exchange, body: bytes) -> None:
    """Sends the last bytes of the response, and drops what is left of the request."""
    cancel_upstream(exchange, ErrorCode.CANCEL)
    release_replay(exchange)
    attach_placeholder(exchange)
    exchange.peer.state = CLOSED
    park_body(exchange, body, frames.END_STREAM, exchange.conn.outbox)
    if not exchange.state & RECV_DONE:
        park_frame(exchange, frames.RST_STREAM, ErrorCode.NO_ERROR, 0)
    send_parked(exchange)


def _local_reply_fields(exchange: Exchange, reply: LocalReply, message: str) -> tuple[Field, ...]:
    if not exchange.plan.grpc:
        if exchange.responded:
            return ()
        return (
            (b":status", b"%d" % reply.http_status),
            (b"content-length", b"0"),
            (b"x-weft-reason", reply.reason.encode()),
            *reply.fields,
        )
    quoted = quote(message, safe=_PRINTABLE).encode()
    keep_grpc_message(exchange, quoted)
    trailers = (
        (b"grpc-status", b"%d" % reply.grpc_status),
        (b"grpc-message", quoted),
        (b"x-weft-reason", reply.reason.encode()),
    )
    if exchange.responded:
        return trailers
    return (*GRPC_HEAD, *trailers)


def cancel_upstream(exchange: Exchange, code: ErrorCode) -> None:
    upstream = exchange.peer
    if upstream.state == CLOSED:
        return
    if upstream.conn is None:
        drop_parked(upstream, exchange.conn.outbox)
        upstream.state = CLOSED
        if exchange.queued_on is not None:
            get_details(exchange).waited_for = exchange.queued_on
            exchange.queued_on.abandon(exchange)
    else:
        upstream.conn.reset_stream(upstream, code)


def release_replay(exchange: Exchange) -> None:
    if exchange.replay is not None:
        exchange.replay = None
        exchange.conn.outbox.buffered -= exchange.replay_bytes


def ensure_placeholder(exchange: Exchange) -> None:
    upstream = exchange.peer
    if upstream.conn is not None or upstream.parked is None or upstream.state != 0:
        attach_placeholder(exchange)


def attach_placeholder(exchange: Exchange) -> None:
    """Gives the exchange a placeholder upstream stream, which parks the body until there is a connection.
    `replay` must hold the whole body so far."""
    upstream = Stream(no_connection(), 0, 0)
    upstream.peer = exchange
    upstream.parked = deque()
    exchange.peer = upstream
    sent = exchange.replay or []
    end = exchange.state & RECV_DONE
    for at, payload in enumerate(sent, 1):
        park_frame(upstream, frames.DATA, payload, end if at == len(sent) else 0)
    exchange.conn.outbox.buffered += upstream.parked_bytes
