"""An inquiry is a copy of a caller's health call that goes to one instance. `service_health` uses them."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import cast

from ..h2.errors import ErrorCode
from ..h2.frames import DATA
from ..h2.outbox import Outbox
from ..h2.stream import CLOSED, Stream
from ..policy.grpc_health import Answer
from ..policy.retry import NO_RETRY
from .exchange import Exchange, Plan, cancel_upstream
from .internal_downstream import FieldRecorder, InternalDownstream
from .request_state import arm_timer, request_state_of
from .unframed import OPEN_WINDOW


@dataclass(slots=True, eq=False)
class Inquiry:
    exchange: Exchange
    on_change: Callable[[], None]
    answer: Answer = field(default_factory=Answer)
    attempts: int = 1

    @property
    def has_ended(self) -> bool:
        return self.exchange.state == CLOSED

    def cancel(self, code: ErrorCode) -> None:
        cancel_upstream(self.exchange, code)
        self.exchange.conn.reset_stream(self.exchange, ErrorCode.CANCEL)


class InquiryDownstream(InternalDownstream):
    """An in-process client that copies gRPC health calls for single instances, and collects the answers."""

    def __init__(self, outbox: Outbox) -> None:
        super().__init__(outbox, self._on_ended)
        self.encoder = FieldRecorder()
        self._inquiries: dict[int, Inquiry] = {}

    def copy_call(self, call: Exchange, body: bytes, plan: Plan, on_change: Callable[[], None]) -> Inquiry:
        """Returns a copy of the gRPC health call `call`, with its metadata and deadline, for one instance.

        The copy is not sent yet: the caller must give it to a pool. `on_change` is called as its answer
        arrives.
        """
        copy = self.new_exchange(plan, call.block, [body], self.outbox.clock())
        request_state_of(copy).deadline = request_state_of(call).deadline
        arm_timer(copy, request_state_of(copy))
        self._inquiries[copy.sid] = Inquiry(copy, on_change)
        return self._inquiries[copy.sid]

    def write_block(self, sid: int, block: bytes, end: int) -> None:
        self._inquiries[sid].answer.add_block(cast(FieldRecorder, self.encoder).last)

    def send_frame(self, kind: int, flags: int, sid: int, payload: bytes) -> None:
        self.window = OPEN_WINDOW
        if kind == DATA:
            self._inquiries[sid].answer.add_data(payload)
            self._inquiries[sid].on_change()

    def send_reset(self, sid: int, code: int) -> None:
        self._inquiries[sid].answer.reset_code = code

    def on_stream_closed(self, stream: Stream) -> None:
        exchange = cast(Exchange, stream)
        if exchange.attempts < NO_RETRY:
            self._inquiries[exchange.sid].attempts = exchange.attempts
        exchange.attempts = NO_RETRY  # keeps it out of the metrics of a fail-over target
        super().on_stream_closed(stream)

    def _on_ended(self, exchange: Exchange, _: bytes) -> None:
        if inquiry := self._inquiries.pop(exchange.sid, None):
            answer = inquiry.answer
            answer.http_status = exchange.http_status
            answer.grpc_status = exchange.grpc_status
            answer.reason = exchange.reason
            inquiry.on_change()
