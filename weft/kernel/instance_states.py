"""The states in which a caller's sidecar sees an instance. Their values travel in reports and API answers."""

from enum import IntEnum, StrEnum


class Rank(IntEnum):
    """Calls go to the instances of the best rank that has any. An excluded instance gets none."""

    PREFERRED = 0
    AVOIDED = 1
    EXCLUDED = 2


class State(StrEnum):
    SERVING = "serving"
    BUSY = "busy"
    FAILING = "failing"
    EJECTED = "ejected"
    NOT_RESPONDING = "not_responding"
    CHECK_FAILED = "check_failed"
    UNREACHABLE = "unreachable"
    CRITICAL = "critical"

    @property
    def rank(self) -> Rank:
        if self is State.CRITICAL:
            return Rank.EXCLUDED
        return Rank.PREFERRED if self in (State.SERVING, State.BUSY, State.FAILING) else Rank.AVOIDED

    @property
    def reason(self) -> str:
        return _REASONS[self]


REPORTED = {
    it.value: it
    for it in (
        State.EJECTED,
        State.NOT_RESPONDING,
        State.CHECK_FAILED,
        State.UNREACHABLE,
        State.FAILING,
        State.BUSY,
    )
}
"""The states that sidecars report, by code, with the most important first. Readers ignore other codes."""

_REASONS = {
    State.SERVING: "it passes its checks",
    State.BUSY: "it is busy, so it gets fewer calls",
    State.FAILING: "it keeps failing, but so do other instances",
    State.EJECTED: "it fails calls that other instances serve",
    State.NOT_RESPONDING: "it does not respond",
    State.CHECK_FAILED: "it fails a sidecar's health check",
    State.UNREACHABLE: "no gateway reaches it",
    State.CRITICAL: "the registry lists it as critical, draining or in maintenance",
}
