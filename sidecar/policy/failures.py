"""Evaluates failed attempts: whether to retry, whom to blame, and what the caller gets. Sans-IO.

Pools, connections and timers report to `proxy.attempts`. That module asks here and carries the decision out.

Without a retry policy a request is retried once, and only if the instance surely did not process it.
Only a GOAWAY is followed by more retries. gRPC calls are not idempotent in general (gRFC A6 calls these
"transparent retries"). A policy names what else is retried.

Blame is the HTTP status that outlier detection counts against an instance. It falls with a retry
(`Decision.outlier_status`), or when a response or the request ends (`final_outlier_status`). A failed dial, a
refused stream and an expired attempt always count.
"""

from dataclasses import replace
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple, Protocol

from ..config.traffic import RetryOn, RetryPolicy
from ..errors import (
    AmbiguousRequest,
    AuthorizerFailed,
    ConnectFailed,
    DeadlineExceeded,
    FaultInjected,
    MalformedRequest,
    NoInstance,
    NotAuthorized,
    Overloaded,
    UpstreamLost,
)
from ..h2.errors import ErrorCode
from .local_replies import INTERNAL, LOCAL_REPLIES, RESOURCE_EXHAUSTED, UNAVAILABLE, UNIMPLEMENTED, LocalReply
from .results import Verdict
from .retry import ATTEMPTS_MAX, GOAWAY_ATTEMPTS_MAX, NO_POLICY, NO_RETRY, pushback_s

NO_RESPONSE = 0  # the HTTP status that outlier detection records if no response came
GATEWAY_STATUSES = frozenset((502, 503, 504))
CONFLICT = 409
TOO_MANY_REQUESTS = 429
# Maps gRPC status codes to the conditions of a retry policy.
_STATUS = {
    1: RetryOn.CANCELLED,
    4: RetryOn.DEADLINE_EXCEEDED,
    8: RetryOn.RESOURCE_EXHAUSTED,
    13: RetryOn.INTERNAL,
    14: RetryOn.UNAVAILABLE,
}
_NO_ANSWER = frozenset((RetryOn.SERVER_ERROR, RetryOn.GATEWAY_ERROR, RetryOn.RESET))
# gRPC status codes that count as failures of the instance. Servers answer UNKNOWN when a handler raises.
# DEADLINE_EXCEEDED is left out, because the caller chose the deadline.
UNKNOWN = 2
DATA_LOSS = 15
FAILURE_STATUSES = frozenset((UNKNOWN, INTERNAL, UNAVAILABLE, DATA_LOSS))
HTTP_SERVER_ERROR = 500
# These statuses reject the caller's method or HTTP version, so the instance is not at fault.
_NOT_IMPLEMENTED = frozenset((501, 505))
# Reasons of the sidecar's own replies that are no failure of the instance, whatever their status.
_BLAMELESS = frozenset(
    LOCAL_REPLIES[error_type].reason
    for error_type in (
        AmbiguousRequest,
        MalformedRequest,
        NotAuthorized,
        AuthorizerFailed,
        FaultInjected,
        Overloaded,
    )
)
# The methods that are safe to repeat (RFC 9110 section 9.2.2).
_IDEMPOTENT = frozenset((b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"))
# The gRPC status for each RST_STREAM code, used by our counters (gRPC's PROTOCOL-HTTP2, "Errors").
_RESET_STATUS: dict[int, int] = {
    ErrorCode.NO_ERROR: 13,
    ErrorCode.PROTOCOL_ERROR: 13,
    ErrorCode.INTERNAL_ERROR: 13,
    ErrorCode.FLOW_CONTROL_ERROR: 13,
    ErrorCode.SETTINGS_TIMEOUT: 13,
    ErrorCode.FRAME_SIZE_ERROR: 13,
    ErrorCode.COMPRESSION_ERROR: 13,
    ErrorCode.CONNECT_ERROR: 13,
    ErrorCode.REFUSED_STREAM: 14,
    ErrorCode.CANCEL: 1,
    ErrorCode.ENHANCE_YOUR_CALM: 8,
    ErrorCode.INADEQUATE_SECURITY: 7,
}
_LOST = LOCAL_REPLIES[UpstreamLost]
_OVERLOADED = LOCAL_REPLIES[Overloaded]
_MALFORMED = LocalReply(502, 13, "weft: malformed response from the instance", "malformed_response")
_WRONG_PROTOCOL = LocalReply(400, 12, "weft: the application speaks another protocol", "wrong_protocol")
_TIMEOUT = LOCAL_REPLIES[DeadlineExceeded]


class FailureKind(Enum):
    """How an attempt failed. `unprocessed` is True if the peer surely did not process the request."""

    CONNECT_FAILED = ("connect_failed", True)  # no connection, or no SETTINGS from the peer
    REFUSED_STREAM = ("refused_stream", True)  # RFC 9113 section 8.7
    ABOVE_GOAWAY = ("above_goaway", True)  # RFC 9113 section 6.8: above the last stream id
    STALE = ("stale", True)  # a kept-alive HTTP/1.1 connection broke before a byte of the answer
    CONNECTION_LOST = ("connection_lost", False)
    RESET = ("reset", False)  # RST_STREAM with any other code
    TIMED_OUT = ("timed_out", False)  # the per-try timeout, not the request's deadline
    MALFORMED = ("malformed", False)  # the response breaks the protocol

    def __init__(self, label: str, unprocessed: bool) -> None:
        self.label = label
        self.unprocessed = unprocessed


# The retry conditions that cover each kind. A missing response is a server error to an HTTP caller, and
# UNAVAILABLE or DEADLINE_EXCEEDED to a gRPC caller.
_RETRY_CONDITIONS: dict[FailureKind, frozenset[RetryOn]] = {
    FailureKind.CONNECT_FAILED: _NO_ANSWER | {RetryOn.CONNECT_FAILURE, RetryOn.UNAVAILABLE},
    FailureKind.REFUSED_STREAM: _NO_ANSWER | {RetryOn.REFUSED_STREAM, RetryOn.UNAVAILABLE},
    FailureKind.ABOVE_GOAWAY: _NO_ANSWER | {RetryOn.REFUSED_STREAM, RetryOn.UNAVAILABLE},
    FailureKind.STALE: _NO_ANSWER | {RetryOn.CONNECT_FAILURE, RetryOn.UNAVAILABLE},
    FailureKind.CONNECTION_LOST: _NO_ANSWER | {RetryOn.UNAVAILABLE},
    FailureKind.RESET: _NO_ANSWER,
    FailureKind.TIMED_OUT: _NO_ANSWER | {RetryOn.DEADLINE_EXCEEDED},
    FailureKind.MALFORMED: frozenset(),
}
# These failures do not count against an instance, because a healthy one closes connections too.
ROUTINE = FailureKind.ABOVE_GOAWAY, FailureKind.STALE


class Failure(NamedTuple):
    """A failed attempt, as reported by a pool, a connection or a timer."""

    kind: FailureKind
    destination: str = ""  # for the caller's message
    detail: str = ""  # for the caller's message
    reset_code: int = -1  # only for RESET
    expects_instance: bool = False  # a sidecar or an application is down, but an instance may start soon
    unreachable: LocalReply = LOCAL_REPLIES[ConnectFailed]  # the reply if no instance took the request
    remote: bool = False  # a gateway or the link may have lost the connection, so the instance is not blamed
    stray: bool = False  # a request that is not gRPC went to a service of gRPC


class Candidate(Enum):
    """The state of the instance that a retry would go to."""

    NONE = auto()
    WELL = auto()
    FAILING = auto()  # it has failed since its last success


class Attempt(Protocol):
    """The request whose attempt failed. The methods have side effects on balancers and counters, so
    `evaluate_failure` calls them only if it needs the result."""

    number: int  # 1 for the first attempt
    policy: RetryPolicy | None
    replayable: bool  # the caller still waits, and the request is still buffered in full
    answered: bool  # a response head has been passed on
    failed: Candidate  # the state of the instance that this attempt went to

    def has_other_instances(self) -> bool:
        """Whether any other instance takes requests."""

    def pick_other_instance(self) -> Candidate:
        """Chooses another instance for the retry."""

    def has_budget(self) -> bool:
        """Whether the route's retry budget has room."""


class Action(Enum):
    RETRY_NOW = auto()
    RETRY_AFTER_BACKOFF = auto()
    RETRY_AFTER_PUSHBACK = auto()  # after `Decision.wait_s`
    WAIT_FOR_INSTANCE = auto()  # this does not count as an attempt
    REPLY = auto()  # the caller gets `Decision.reply`
    PASS_ON = auto()  # the caller gets the response or the reset that the instance sent


class Decision(NamedTuple):
    """The action to take after a failed attempt. `proxy.attempts` carries it out."""

    action: Action
    # The HTTP status to count against the instance. Only a retry sets it, since `final_outlier_status`
    # covers the last attempt.
    outlier_status: int | None = None
    reply: LocalReply | None = None
    wait_s: float = 0.0
    blameless: bool = False  # the end of the request does not count against the instance


_PASS_ON = Decision(Action.PASS_ON)
_WAIT = Decision(Action.WAIT_FOR_INSTANCE, blameless=True)


# --- decisions ---------------------------------------------------------------------------------------


def evaluate_failure(attempt: Attempt, failure: Failure) -> Decision:
    may_wait = attempt.replayable and failure.expects_instance and attempt.number < NO_RETRY
    # After the first refusal, try another instance. After more, wait: all may be restarting.
    if may_wait and not (attempt.number == 1 and attempt.has_other_instances()):
        return _WAIT
    if (retry := _retry_action(attempt, failure)) is not None:
        return Decision(retry, _retry_outlier_status(failure))
    return _WAIT if may_wait else _give_up(failure)


def evaluate_response(
    attempt: Attempt, http_status: int, grpc_status: int, pushback: bytes | None, left_s: float
) -> Decision:
    """Decides whether to retry after an error response. `left_s` is the time until the request's deadline."""
    policy = attempt.policy
    if policy is None or not attempt.replayable or attempt.number >= policy.attempts_max:
        return _PASS_ON
    if not is_retriable(policy, http_status, grpc_status):
        return _PASS_ON
    action = Action.RETRY_AFTER_BACKOFF
    wait_s: float | None = 0.0
    if pushback is not None:
        action = Action.RETRY_AFTER_PUSHBACK
        wait_s = pushback_s(pushback)
    if wait_s is None or wait_s >= left_s or not attempt.has_budget():
        return _PASS_ON
    return Decision(action, wait_s=wait_s)


def no_instance_reply(destination: str, broken_path: str = "") -> LocalReply:
    """The reply to a request for which no instance is available. `broken_path` is the cause, if known."""
    if broken_path:
        message = f"weft: no connection to {destination}: {broken_path}"
        return LOCAL_REPLIES[ConnectFailed]._replace(grpc_message=message)
    return LOCAL_REPLIES[NoInstance]._replace(grpc_message=f"weft: no healthy instance of {destination}")


# --- what happened -----------------------------------------------------------------------------------


def classify_reset(code: int, answered: bool) -> FailureKind:
    """Classifies a RST_STREAM. REFUSED_STREAM counts as a plain reset once the response has begun."""
    refused = code == ErrorCode.REFUSED_STREAM and not answered
    return FailureKind.REFUSED_STREAM if refused else FailureKind.RESET


def classify_loss(method: bytes, *, was_idle: bool, held_whole: bool, may_be_seen: bool) -> FailureKind:
    """Classifies a lost connection. Returns STALE if the request is safe to send again.

    `was_idle` is True if a kept-alive HTTP/1.1 connection broke before the first byte of the response. The
    request itself may have broken it, so it is sent again only once. `may_be_seen` says that it has been.
    """
    stale = was_idle and held_whole and method in _IDEMPOTENT and not may_be_seen
    return FailureKind.STALE if stale else FailureKind.CONNECTION_LOST


def grpc_status_of(failure: Failure) -> int:
    """Returns the status that a gRPC client would report for a stream reset, or -1 for other failures."""
    return _RESET_STATUS.get(failure.reset_code, UNKNOWN) if failure.kind is FailureKind.RESET else -1


# --- whether to retry --------------------------------------------------------------------------------


def policy_for_method(policy: RetryPolicy, method: bytes) -> RetryPolicy:
    """Returns the route's policy as it holds for requests with this method."""
    return _with_lost_connections(policy) if policy.repeats_idempotent and method in _IDEMPOTENT else policy


@lru_cache(256)
def _with_lost_connections(policy: RetryPolicy) -> RetryPolicy:
    return replace(policy, on=policy.on | {RetryOn.UNAVAILABLE})


def _retry_action(attempt: Attempt, failure: Failure) -> Action | None:
    kind = failure.kind
    policy = attempt.policy
    status = grpc_status_of(failure)
    if not can_retry(attempt.number, kind, attempt.replayable, attempt.answered, policy or NO_POLICY, status):
        return None
    blameless = kind in ROUTINE
    candidate = attempt.pick_other_instance()
    if candidate is Candidate.NONE:
        # With no other instance, retry the same one only under a retry policy or if it was not at fault.
        if policy is None and not blameless:
            return None
        candidate = attempt.failed
    promising = candidate is Candidate.WELL or (candidate is Candidate.FAILING and blameless)
    if _is_transparent_retry(kind, attempt.number) and promising:  # a transparent retry needs no budget
        return Action.RETRY_NOW
    if not attempt.has_budget():
        return None
    return Action.RETRY_NOW if policy is None else Action.RETRY_AFTER_BACKOFF


def _is_transparent_retry(kind: FailureKind, number: int) -> bool:
    return kind.unprocessed and number < (
        GOAWAY_ATTEMPTS_MAX if kind is FailureKind.ABOVE_GOAWAY else ATTEMPTS_MAX
    )


def can_retry(
    attempt: int,
    why: FailureKind,
    body_whole: bool,
    answered: bool = False,
    policy: RetryPolicy = NO_POLICY,
    grpc_status: int = -1,
) -> bool:
    """Whether the request may be retried. `attempt` is 1 after the first attempt.
    `body_whole` is True if the request body can still be replayed. `answered` is True if part of a response
    was passed on. `grpc_status` comes from `grpc_status_of`."""
    if not body_whole or answered:
        return False
    if _is_transparent_retry(why, attempt):
        return True
    if attempt >= policy.attempts_max:
        return False
    return bool(_RETRY_CONDITIONS[why] & policy.on) or _STATUS.get(grpc_status) in policy.on


def is_retriable(policy: RetryPolicy, http_status: int, grpc_status: int) -> bool:
    """Whether the policy retries this response. `grpc_status` is -1 if the head has none."""
    on = policy.on
    if grpc_status > 0:
        return _STATUS.get(grpc_status) in on
    return (
        http_status in policy.status_codes
        or (http_status >= 500 and RetryOn.SERVER_ERROR in on)
        or (http_status in GATEWAY_STATUSES and RetryOn.GATEWAY_ERROR in on)
        or (http_status == CONFLICT and RetryOn.RETRIABLE_4XX in on)
    )


# --- whom to blame -----------------------------------------------------------------------------------


def _retry_outlier_status(failure: Failure) -> int | None:
    lost = failure.kind is FailureKind.CONNECTION_LOST and not failure.remote
    at_fault = lost or (grpc_status_of(failure) in FAILURE_STATUSES and not _was_malformed(failure))
    return NO_RESPONSE if at_fault else None


def _was_malformed(failure: Failure) -> bool:
    """Whether the server reset the request as malformed (RFC 9113 section 8.1.1).
    INTERNAL_ERROR also counts for a non-gRPC request, because gRPC's C core refuses those with that code."""
    code = failure.reset_code
    return code == ErrorCode.PROTOCOL_ERROR or (failure.stray and code == ErrorCode.INTERNAL_ERROR)


def final_outlier_status(grpc_status: int, http_status: int, reason: str = "") -> int | None:
    """Returns the HTTP status to count against the last attempt's instance, or None if it is not at fault.
    The arguments describe the caller's response. `reason` is set if a sidecar generated that response."""
    if reason in _BLAMELESS:
        return None
    return http_status_of(grpc_status, http_status) if is_failure(grpc_status, http_status) else None


def blameless_verdict(grpc_status: int, http_status: int) -> Verdict:
    """The verdict on an error response that is no failure of the instance."""
    if may_be_shed(grpc_status, http_status) or is_failure(grpc_status, http_status):
        return Verdict.BAD
    is_unknown_path = grpc_status == UNIMPLEMENTED or http_status == 404
    return Verdict.NO_SUCH_PATH if is_unknown_path else Verdict.REJECTED


def may_be_shed(grpc_status: int, http_status: int, reason: str = "") -> bool:
    """Whether this is a status with which an overloaded application, or its sidecar, refuses a call."""
    if reason:
        return reason == _OVERLOADED.reason
    return grpc_status in (RESOURCE_EXHAUSTED, UNAVAILABLE) or http_status in (TOO_MANY_REQUESTS, 503)


def is_failure(grpc_status: int, http_status: int) -> bool:
    """Whether this outcome counts against the instance. `grpc_status` is -1 if the response has none."""
    # A 4xx is the caller's fault whatever its gRPC status: grpc-java sends INTERNAL with 405 and 415.
    if 400 <= http_status < HTTP_SERVER_ERROR:
        return False
    if grpc_status >= 0:
        return grpc_status in FAILURE_STATUSES
    return http_status >= HTTP_SERVER_ERROR and http_status not in _NOT_IMPLEMENTED


def http_status_of(grpc_status: int, http_status: int) -> int:
    if grpc_status < 0:
        return http_status
    return 503 if grpc_status == UNAVAILABLE else HTTP_SERVER_ERROR


# --- what the caller gets ----------------------------------------------------------------------------


def _give_up(failure: Failure) -> Decision:
    name = failure.destination
    match failure.kind:
        case FailureKind.CONNECT_FAILED:
            return _reply(failure.unreachable, f"no connection to {name}: {failure.detail}")
        case FailureKind.REFUSED_STREAM | FailureKind.ABOVE_GOAWAY | FailureKind.STALE:
            message = f"{name} did not take the request ({failure.kind.label})"
            detail = failure.detail and f": {failure.detail}"
            return _reply(failure.unreachable, message + detail, acquitted=True)
        case FailureKind.CONNECTION_LOST:
            return _reply(_LOST, f"lost the connection to {name}", acquitted=failure.remote)
        case FailureKind.TIMED_OUT:
            return _reply(_TIMEOUT, "the attempt timed out")
        case FailureKind.MALFORMED:
            return _reply(_MALFORMED, f"malformed response from {name}: {failure.detail}")
        case FailureKind.RESET:
            return Decision(Action.PASS_ON, blameless=_was_malformed(failure))


def wrong_protocol_reply(destination: str, need: str) -> LocalReply:
    """The reply to a request in a protocol that the application does not speak. It uses statuses that no
    sidecar version counts against an instance."""
    return _WRONG_PROTOCOL._replace(grpc_message=f"weft: {need}, which {destination} does not speak")


def login_reply(destination: str) -> LocalReply:
    """The reply in place of a challenge that belongs to one connection."""
    problem = f"a login of several steps, such as NTLM, needs a connection of its own to {destination}"
    remedy = (
        'carry it as TCP, by Protocol = "tcp", a TCP listener at an ingress, or CONNECT at an egress proxy'
    )
    return _WRONG_PROTOCOL._replace(grpc_message=f"weft: {problem}; {remedy}")


def _reply(reply: LocalReply, message: str, *, acquitted: bool = False) -> Decision:
    return Decision(Action.REPLY, reply=reply._replace(grpc_message=f"weft: {message}"), blameless=acquitted)
