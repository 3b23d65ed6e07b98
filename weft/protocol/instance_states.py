"""The states in which a caller's sidecar sees an instance. Their values travel in reports and API answers."""

from enum import IntEnum, StrEnum


class Rank(IntEnum):
    """An instance's priority in load balancing.

    Calls go to the instances of the best rank that has any. An excluded instance gets none.
    """

    PREFERRED = 0
    AVOIDED = 1
    EXCLUDED = 2


class State(StrEnum):
    SERVING = "serving"
    UNCHECKED = "unchecked"
    BUSY = "busy"
    FAILING = "failing"
    EJECTED = "ejected"
    NOT_RESPONDING = "not_responding"
    CHECK_FAILED = "check_failed"
    UNREACHABLE = "unreachable"
    UNKNOWN = "unknown"
    CRITICAL = "critical"

    @property
    def rank(self) -> Rank:
        if self in _PREFERRED:
            return Rank.PREFERRED
        return Rank.EXCLUDED if self in (State.UNKNOWN, State.CRITICAL) else Rank.AVOIDED

    @property
    def reason(self) -> str:
        return _REASONS[self]


_PREFERRED = State.SERVING, State.UNCHECKED, State.BUSY, State.FAILING

REPORTED = {
    state.value: state
    for state in (
        State.EJECTED,
        State.NOT_RESPONDING,
        State.CHECK_FAILED,
        State.UNREACHABLE,
        State.FAILING,
        State.BUSY,
        State.UNCHECKED,
    )
}
"""The states that sidecars report, by code, with the most important first. Readers ignore other codes."""

_REASONS = {
    State.SERVING: "it passes its checks",
    State.UNCHECKED: "its agent is lost, but it answers",
    State.BUSY: "it queues or sheds calls, and serves others",
    State.FAILING: "it keeps failing, so it gets fewer calls if others do better",
    State.EJECTED: "it fails calls that other instances serve",
    State.NOT_RESPONDING: "it does not respond",
    State.CHECK_FAILED: "it fails a sidecar's health check",
    State.UNREACHABLE: "it is in a peer, and cannot be reached",
    State.UNKNOWN: "its agent is lost, and it has not answered",
    State.CRITICAL: "the registry lists it as critical, draining or in maintenance",
}
