"""A request to a server, its answer, and the ways in which one attempt fails."""

from collections.abc import Mapping
from typing import Any, Protocol

import orjson
from msgspec import Struct
from multidict import CIMultiDict, MultiMapping

from weft.kernel.codes import Coded, from_headers

from ...errors import OutcomeUnknown

REQUEST_TIMEOUT_S = 10.0  # the timeout of a non-blocking request; after it, the server counts as gone
RENEWAL = "/v1/session/renew/"  # a renewal only restarts a timer, so it may be repeated
_SAFE = frozenset(("GET", "HEAD", "OPTIONS"))


class ServerRequest(Struct, frozen=True):
    """An HTTP request to a server. `target` is the encoded path with its query.

    `within_s` bounds the time to the response's first byte. `repeatable` is False for a streamed body.
    `wait_s` is the wait time of a blocking query that clients may share, or else 0.
    """

    method: str
    target: str
    headers: Mapping[str, str]
    body: Any = None
    within_s: float = REQUEST_TIMEOUT_S
    repeatable: bool = True
    wait_s: float = 0.0
    needs_leader: bool = False  # True for a catalog read that does not allow stale data

    def __repr__(self) -> str:
        return f"ServerRequest({self.method})"  # never the token

    @property
    def is_safe_to_retry(self) -> bool:
        """Whether a retry is safe even if a server has already run the request."""
        return self.repeatable and (self.method in _SAFE or self.target.startswith(RENEWAL))


class BodyStream(Protocol):
    async def read(self) -> bytes:
        """Returns the next block, or b"" at the end. Raises OutcomeUnknown if the response breaks off."""

    def close(self) -> None: ...


class OpenResponse(Struct, frozen=True):
    """A response whose body may still be arriving. `head` is the start of the body, and `rest` streams the
    remainder, if any. `headers` has only end-to-end headers."""

    status: int
    headers: CIMultiDict[str]
    head: bytes
    rest: BodyStream | None = None

    @property
    def coded(self) -> Coded:
        return from_headers(self.headers)

    def close(self) -> None:
        if self.rest:
            self.rest.close()

    async def buffer_body(self, bytes_max: int) -> OpenResponse:
        """Returns the response with its body read into `head`. After more than `bytes_max` bytes, leaves the
        remainder in `rest`. Raises OutcomeUnknown."""
        if self.rest is None:
            return self
        body = bytearray(self.head)
        try:
            while block := await self.rest.read():
                body += block
                if len(body) > bytes_max:
                    return OpenResponse(self.status, self.headers, bytes(body), self.rest)
        except BaseException:
            self.close()
            raise
        self.close()
        self.headers.popall("Content-Length", None)
        return OpenResponse(self.status, self.headers, bytes(body))


class ServerResponse(Struct, frozen=True):
    status: int
    headers: MultiMapping[str]
    body: bytes

    def json(self) -> Any:
        """Parses the body. Returns None if it is empty. Raises OutcomeUnknown if it is not JSON."""
        try:
            return orjson.loads(self.body) if self.body else None
        except orjson.JSONDecodeError as error:
            raise OutcomeUnknown(f"the server's response is not valid JSON ({error})") from None


class NotProcessed(Exception):
    """The request failed before the server began to run it."""


class ResponseLost(Exception):
    """The request was sent, and no response came."""


class LinkLost(ResponseLost):
    """The WebSocket to the server closed before the response came."""


class Rerouted(Exception):
    """The agent cancelled a request that is safe to retry, in order to send it to another server."""
