"""What the status of a failed call to etcd means. Sans-IO.

etcd gives one gRPC code to unrelated errors, and has changed some codes between its versions. Their texts are
its contract (api/v3rpc/rpctypes), by which its own client tells them apart too.
"""

from weft.kernel.errors import WeftError

from ...errors import DiskFull
from .errors import (
    AuthDisabled,
    EtcdCorrupt,
    EtcdDenied,
    EtcdOverloaded,
    EtcdUnreachable,
    HistoryCompacted,
    LeaseExpired,
    RequestTooLarge,
    RightsMissing,
    SignInNeeded,
)
from .order import rollback_error

_TOO_LARGE = (
    "etcd refuses a write of this size ({text}); write less, or raise etcd's --max-request-bytes to its "
    "default of 1.5 MiB"
)
_NO_ANSWER = "etcd does not answer at {endpoint} ({text}); retry later"
_NEW_TOKEN = "etcd at {endpoint} asks {user} to sign in again ({text}); retry later"

# By a part of etcd's text: the error, and its message.
_MEANINGS: dict[str, tuple[type[WeftError], str]] = {
    "database space exceeded": (
        DiskFull,
        "etcd has used up its quota (NOSPACE): compact and defragment it, then run `etcdctl alarm disarm`",
    ),
    "corrupt cluster": (
        EtcdCorrupt,
        "etcd has found damaged data (CORRUPT): replace the member that `etcdctl alarm list` names, "
        "then run `etcdctl alarm disarm`",
    ),
    "request is too large": (RequestTooLarge, _TOO_LARGE),
    "grpc: received message larger than max": (RequestTooLarge, _TOO_LARGE),  # from etcd's gRPC server
    "too many requests": (EtcdOverloaded, "etcd is overloaded at {endpoint} ({text}); retry later"),
    "required revision has been compacted": (HistoryCompacted, "{text}"),
    "requested lease not found": (LeaseExpired, "this server's lease in etcd has expired"),
    "authentication is not enabled": (AuthDisabled, "{text}"),
    "invalid auth token": (SignInNeeded, _NEW_TOKEN),
    "revision of auth store is old": (SignInNeeded, _NEW_TOKEN),
    "revision in header is old": (SignInNeeded, _NEW_TOKEN),  # the same, in early versions
    "user name is empty": (
        RightsMissing,
        "etcd refuses {user} ({text}): add USER@ and password-file=FILE to the URL of --consensus",
    ),
    "authentication failed": (EtcdDenied, "etcd refuses {user} ({text}): check the name and password-file"),
    "permission denied": (
        RightsMissing,
        "etcd refuses {user} ({text}): it needs readwrite on the prefix {prefix}/",
    ),
    # These concern only one member.
    "rpc not supported for learner": (EtcdUnreachable, _NO_ANSWER),
    "not capable": (EtcdUnreachable, _NO_ANSWER),
    "not leader": (EtcdUnreachable, _NO_ANSWER),
}

# With one of these codes, any other request had no effect, and would fare the same at another member.
_REFUSALS = ("INVALID_ARGUMENT", "FAILED_PRECONDITION", "OUT_OF_RANGE", "PERMISSION_DENIED", "UNIMPLEMENTED")


def error_of(code: str, text: str, *, endpoint: str, user: str, prefix: str) -> WeftError:
    """Returns the error for a gRPC status, or for the reason of a cancelled watch, which has no code."""
    if "required revision is a future revision" in text:
        return rollback_error(text)
    if code != "UNAVAILABLE":  # whose text may quote the system, as in "connect: permission denied"
        for part, (error, message) in _MEANINGS.items():
            if part in text:
                return error(message.format(text=text, endpoint=endpoint, user=user, prefix=prefix))
    if code in _REFUSALS:
        return EtcdDenied(f"etcd refuses a request at {endpoint} ({text or code}); check etcd's settings")
    return EtcdUnreachable(_NO_ANSWER.format(text=text or code, endpoint=endpoint))
