"""Parses instances' responses to grpc.health.v1 calls, and ranks the responses (gRFC A17). Sans-IO."""

from dataclasses import dataclass
from enum import IntEnum

from weft.kernel.grpc_status import HEALTH_SERVICE
from weft.kernel.outcomes import CANCELLED, NO_GRPC_STATUS, OK
from weft.probing.grpc_health import MESSAGE_BYTES_MAX, PREFIX_BYTES, decompress, serving_status

from ..errors import FaultInjected
from ..h2.block import Field
from ..h2.errors import ErrorCode
from .header_edits import without_names
from .local_replies import (
    DEADLINE_EXCEEDED,
    LOCAL_REPLIES,
    PERMISSION_DENIED,
    RESOURCE_EXHAUSTED,
    UNAUTHENTICATED,
    UNAVAILABLE,
    UNIMPLEMENTED,
)

PATH_PREFIX = f"/{HEALTH_SERVICE}/".encode()
WATCH = PATH_PREFIX + b"Watch"
NOT_SERVING = b"\x08\x02"  # as a HealthCheckResponse
_REFUSALS = PERMISSION_DENIED, UNAUTHENTICATED, RESOURCE_EXHAUSTED
_LOSSES = UNAVAILABLE, DEADLINE_EXCEEDED, CANCELLED
_INJECTED = LOCAL_REPLIES[FaultInjected].reason


class Grade(IntEnum):
    """The rank of one instance's response to a health call. The caller gets the highest-ranked response."""

    UNREACHABLE = 0
    ERROR = 1  # such as NOT_FOUND, for a name that the instance does not know
    UNKNOWN = 2  # a message with a status such as SERVICE_UNKNOWN
    NOT_SERVING = 3
    REFUSED = 4  # the call itself is refused, by an intention for example
    UNIMPLEMENTED = 5  # clients take a server without the service as healthy
    SERVING = 6


FINAL = Grade.REFUSED, Grade.UNIMPLEMENTED  # asking again at once, or elsewhere, is useless


@dataclass(slots=True)
class Answer:
    """The response that one instance has sent to one health call so far."""

    head: tuple[Field, ...] = ()
    message: bytes = b""  # the last one, with its prefix
    trailers: tuple[Field, ...] = ()  # only if they have a gRPC status
    http_status: int = 0
    grpc_status: int = NO_GRPC_STATUS
    reason: str = ""  # the x-weft-reason, if the response is a sidecar's local reply
    reset_code: int = ErrorCode.INTERNAL_ERROR
    _unread: bytes = b""

    def add_block(self, fields: tuple[Field, ...]) -> None:
        if any(name == b"grpc-status" for name, _ in fields):
            self.trailers = without_names(fields, (b":status", b"content-type", b"content-length"))
        elif fields[:1] == ((b":status", b"200"),):
            self.head = without_names(fields, (b"content-length",))

    def add_data(self, data: bytes) -> None:
        """Parses DATA into gRPC messages, and keeps the last one.

        Parsing stops for good at a message above MESSAGE_BYTES_MAX.
        """
        unread = self._unread + data
        while self.head and (length := int.from_bytes(unread[1:PREFIX_BYTES], "big")) <= MESSAGE_BYTES_MAX:
            end = PREFIX_BYTES + length
            if len(unread) < end:
                break
            self.message = decompress(unread[:end])
            unread = unread[end:]
        self._unread = unread[: PREFIX_BYTES + MESSAGE_BYTES_MAX]

    def grade(self, *, is_watch: bool) -> Grade:
        """Ranks the response so far.

        A Watch that has broken off keeps the grade of its last message, until it is opened again.
        """
        if self.grpc_status == UNIMPLEMENTED:
            return Grade.UNIMPLEMENTED
        if self.grpc_status in _REFUSALS or self.reason == _INJECTED:
            return Grade.REFUSED
        if self.message and (is_watch or self.grpc_status == OK):
            return _grade_message(self.message)
        is_cut = not self.trailers and self.http_status in (0, 200)
        return Grade.UNREACHABLE if is_cut or self.grpc_status in _LOSSES else Grade.ERROR


def _grade_message(framed: bytes) -> Grade:
    """Ranks a length-prefixed HealthCheckResponse by its status.

    A message in a compression that we cannot read counts as SERVING, so that it is passed on for the caller
    to judge.
    """
    is_compressed = framed[0]
    status = serving_status(framed)
    if is_compressed or status == "SERVING":
        return Grade.SERVING
    return Grade.NOT_SERVING if status == "NOT_SERVING" else Grade.UNKNOWN
