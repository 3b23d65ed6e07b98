"""The one mapping from errors to gRPC statuses."""

from typing import Any, NoReturn

import grpc
import structlog

from weft.kernel.codes import METADATA_KEY, UNCODED
from weft.kernel.errors import Unavailable, UsageError, WeftError

from ..acl.caller import PermissionDenied
from ..audit.errors import AuditUnavailable
from ..errors import Conflict, CredentialRefused, DiskFull, NotFound
from ..identity.errors import SignRateExceeded, TokenUnknown, Unauthenticated
from ..limits.errors import LimitError
from ..local_services.errors import NoPortLeft, UnknownCheck, UnknownService
from ..observe.taps import TooManyTaps
from ..push.session import ProxyTooOld, TooManyStreams
from .errors import Superseded

log = structlog.get_logger(__name__)
Code = grpc.StatusCode

# Maps errors to gRPC status codes. The first matching class wins.
_STATUSES: tuple[tuple[type[WeftError], grpc.StatusCode], ...] = (
    (Unauthenticated, Code.UNAUTHENTICATED),
    (CredentialRefused, Code.UNAUTHENTICATED),
    (PermissionDenied, Code.PERMISSION_DENIED),
    (TokenUnknown, Code.PERMISSION_DENIED),
    (ProxyTooOld, Code.FAILED_PRECONDITION),  # every release takes this for an outage, and serves on
    (SignRateExceeded, Code.RESOURCE_EXHAUSTED),
    (TooManyStreams, Code.RESOURCE_EXHAUSTED),
    (LimitError, Code.RESOURCE_EXHAUSTED),
    (TooManyTaps, Code.RESOURCE_EXHAUSTED),
    (NoPortLeft, Code.RESOURCE_EXHAUSTED),
    (DiskFull, Code.RESOURCE_EXHAUSTED),
    (AuditUnavailable, Code.UNAVAILABLE),
    (UnknownService, Code.NOT_FOUND),
    (UnknownCheck, Code.NOT_FOUND),
    (NotFound, Code.NOT_FOUND),
    (Conflict, Code.ABORTED),
    (Superseded, Code.ABORTED),
    (Unavailable, Code.UNAVAILABLE),
    (UsageError, Code.INVALID_ARGUMENT),
    (WeftError, Code.INTERNAL),
)


def to_grpc_status(error: Exception) -> tuple[grpc.StatusCode, str]:
    """Returns the status and its details. Any error but a WeftError is a bug, and is logged."""
    for kind, code in _STATUSES:
        if isinstance(error, kind):
            return code, str(error)
    log.error("gRPC call failed", exc_info=error)
    return Code.INTERNAL, "internal error: see the registry's log"


async def abort(context: grpc.aio.ServicerContext[Any, Any], error: Exception) -> NoReturn:
    code, details = to_grpc_status(error)
    if isinstance(error, WeftError) and error.coded != UNCODED:
        context.set_trailing_metadata(((METADATA_KEY, error.coded.code.value),))
    await context.abort(code, details)
    raise AssertionError("abort returned")


async def pass_on(context: grpc.aio.ServicerContext[Any, Any], refusal: grpc.aio.AioRpcError) -> NoReturn:
    """Aborts a call with the status, message and error metadata that the leader gave the forwarded call."""
    trailers: Any = refusal.trailing_metadata() or ()  # the stubs have the type of the blocking API
    context.set_trailing_metadata(tuple((key, value) for key, value in trailers if key == METADATA_KEY))
    await context.abort(refusal.code(), refusal.details() or "")
    raise AssertionError("abort returned")
