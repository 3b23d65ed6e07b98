"""Answers: JSON bytes, and the one mapping from errors to status and body."""

import json
from collections.abc import AsyncIterator, Mapping
from typing import IO

import orjson
import structlog
from msgspec import Struct

from ca.errors import CsrRefused, IssueRefused
from weft.formats.json_body import Undecodable
from weft.identity.spiffe import InvalidSpiffeId
from weft.kernel import codes
from weft.kernel.errors import UsageError, WeftError

from ...acl.caller import PermissionDenied
from ...cluster.errors import ArchiveInvalid, EngineHasNoMembers
from ...errors import (
    Conflict,
    CredentialRefused,
    DiskFull,
    ImpossibleChain,
    InvalidCommand,
    InvalidSession,
    NoServers,
    NotReady,
    OutcomeUnknown,
    RetryLater,
    SessionRefused,
    TryAnotherServer,
)
from ...errors import NotFound as RowNotFound
from ...filter.errors import InvalidFilter
from ...identity.errors import CutOff, ProviderFailed, SignRateExceeded, TokenUnknown, Unauthenticated
from ...limits.errors import RateExceeded, TooManySignIns, TooManyWatches, TooSlow
from ...local_services.errors import InvalidDefinition, NoPortLeft, NotTtl, UnknownCheck, UnknownService
from ...observe.taps import TooManyTaps
from ...raft.errors import ChangeRefused
from ...ui.prometheus import PrometheusUnavailable
from .compression import CompressibleBody
from .errors import (
    AclDisabled,
    BadRequest,
    BodyTooLarge,
    CasInvalid,
    EntryUnreadable,
    Forbidden,
    LimitExceeded,
    MethodNotAllowed,
    MissingParameter,
    NameTaken,
    NoSuchDatacenter,
    NoSuchPeer,
    NotFound,
    SessionEnded,
)

log = structlog.get_logger(__name__)

JSON_TYPE = "application/json"
TEXT_TYPE = "text/plain; charset=utf-8"
GZIP_BYTES_MIN = 1400  # smaller bodies fit one packet and stay uncompressed, as in Consul


class Reply(Struct, frozen=True):
    status: int = 200
    body: bytes = b""
    content_type: str = TEXT_TYPE
    headers: Mapping[str, str] = {}
    file: IO[bytes] | None = None  # sent after `body`, in blocks, and then closed
    encoded: CompressibleBody | None = None  # `body` from the read cache, so that clients share its gzip form
    stream: AsyncIterator[bytes] | None = None  # streamed instead of `body`


def json_bytes(value: object, *, pretty: bool) -> bytes:
    """Returns compact JSON. With `pretty`, indents by four spaces and ends with a newline."""
    body = orjson.dumps(value)
    if pretty:
        body = json.dumps(json.loads(body), indent=4, ensure_ascii=False).encode() + b"\n"
    return body


def json_reply(value: object, *, pretty: bool, headers: Mapping[str, str] | None = None) -> Reply:
    return Reply(200, json_bytes(value, pretty=pretty), JSON_TYPE, headers or {})


# (error class, HTTP status, body). The first matching class wins. {} is the error's message.
_ERROR_RESPONSES: tuple[tuple[type[WeftError], int, str], ...] = (
    (Undecodable, 400, "Request decode failed: {}"),
    (InvalidDefinition, 400, "{}"),
    (NoPortLeft, 400, "Invalid SidecarService: {}"),
    (UnknownService, 404, "{}"),
    (UnknownCheck, 404, "{}"),
    (NotTtl, 500, "{}"),
    (BadRequest, 400, "{}"),
    (AclDisabled, 401, "{}"),
    (SessionEnded, 401, "{}"),
    (Forbidden, 403, "{}"),
    (NotFound, 404, "{}"),
    (MethodNotAllowed, 405, "{}"),
    (BodyTooLarge, 413, "{}"),
    (LimitExceeded, 413, "{}"),
    (EntryUnreadable, 400, "Request decoding failed: {}"),
    (CasInvalid, 500, "{}"),
    (ImpossibleChain, 500, "{}"),
    (MissingParameter, 500, "{}"),
    (NameTaken, 500, "{}"),
    (NoSuchDatacenter, 500, "{}"),
    (InvalidFilter, 500, "Failed to create boolean expression evaluator: {}"),
    (InvalidCommand, 400, "{}"),
    (RowNotFound, 404, "{}"),
    (InvalidSession, 500, "{}"),
    (SessionRefused, 500, "{}"),
    (Conflict, 409, "{}"),
    (CredentialRefused, 403, "Permission denied: {}"),
    (Unauthenticated, 403, "Permission denied: {}"),
    (PermissionDenied, 403, "{}"),
    (TokenUnknown, 403, "{}"),
    (ArchiveInvalid, 400, "Invalid snapshot: {}"),
    (ChangeRefused, 500, "{}"),
    (EngineHasNoMembers, 500, "{}"),
    (NoSuchPeer, 500, "{}"),
    (SignRateExceeded, 429, "{}"),
    (RateExceeded, 429, ""),  # as Consul: no body
    (TooManyWatches, 429, "{}"),
    (TooManySignIns, 429, "{}"),
    (TooSlow, 408, "{}"),
    (TooManyTaps, 429, "{}"),
    (InvalidSpiffeId, 400, "{}"),
    (CsrRefused, 400, "{}"),
    (IssueRefused, 500, "{}"),
    (CutOff, 500, "No cluster leader: {}"),
    (RetryLater, 500, "{}"),
    # Consul's clients retry only if the body contains the quoted words.
    (TryAnotherServer, 500, '{} (retry as after "No cluster leader")'),
    (NotReady, 500, "No cluster leader"),
    (NoServers, 500, "{}"),
    (OutcomeUnknown, 500, "{}"),
    (DiskFull, 500, "{}"),
    (PrometheusUnavailable, 502, "{}"),
    (ProviderFailed, 502, "{}"),
    (UsageError, 400, "{}"),
    (WeftError, 500, "{}"),
)


def error_reply(error: Exception) -> Reply:
    """Maps an error to its response. Any error other than a WeftError is a bug, and is logged."""
    for kind, status, text in _ERROR_RESPONSES:
        if isinstance(error, kind):
            return Reply(
                status, text.format(error).encode(), headers=_error_headers(error) | error.coded.headers()
            )
    log.error("request failed", exc_info=error)
    return Reply(500, b"Internal error: see the registry's log")


def _error_headers(error: Exception) -> dict[str, str]:
    if isinstance(error, MethodNotAllowed):
        return {"Allow": ",".join(("OPTIONS", *error.allowed))}
    if isinstance(error, SessionEnded):
        return {"WWW-Authenticate": "Weft-Session"}
    return {"Retry-After": "1"} if isinstance(error, RateExceeded | TooManyWatches | TooManySignIns) else {}


def response_headers(reply: Reply, default_policy: str) -> dict[str, str]:
    headers = {**reply.headers, "Content-Type": reply.content_type, "Vary": "Accept-Encoding"}
    if reply.status >= 400:
        headers.setdefault(codes.HEADER, codes.Code.OTHER.value)
    if default_policy:
        headers["X-Consul-Default-ACL-Policy"] = default_policy
    return headers


def compress_reply(reply: Reply, accept_encoding: str) -> Reply:
    """Applies gzip if the client accepts it, unless the body is small. A large body may become a stream."""
    if reply.file or len(reply.body) < GZIP_BYTES_MIN or "gzip" not in accept_encoding.lower():
        return reply
    if "Content-Encoding" in reply.headers:
        return reply
    headers = {**reply.headers, "Content-Encoding": "gzip"}
    encoded = reply.encoded or CompressibleBody(reply.body)
    if (body := encoded.gzipped()) is None:
        return Reply(reply.status, b"", reply.content_type, headers, stream=encoded.gzip_blocks())
    return Reply(reply.status, body, reply.content_type, headers)
