"""Turns a decision or an operator's command into a canary's next status and splitter."""

from dataclasses import dataclass, replace

from ..config_entries.canary import (
    ABORTED,
    ACTIVE,
    ENDED,
    PAUSED,
    PROMOTED,
    ROLLED_BACK,
    RUNNING,
    ServiceCanary,
    with_event,
)
from ..config_entries.canary_splitter import at_weight, old_side
from ..config_entries.kinds import encoded, entry_of
from ..config_entries.routing import ServiceResolver, ServiceSplitter
from ..errors import Conflict
from .decide import Action, Decision


@dataclass(frozen=True, slots=True)
class Move:
    """A canary's update. `splitter` is the new splitter's JSON, if any. `drops` deletes the splitter."""

    canary: ServiceCanary
    splitter: bytes = b""
    drops: bool = False


def carried_out(
    canary: ServiceCanary,
    decision: Decision,
    now_ms: int,
    splitter: ServiceSplitter | None,
    resolver: ServiceResolver | None,
) -> Move | None:
    """Returns the update that carries out the decision, or None if the canary does not change."""
    match decision.act:
        case Action.ADVANCE:
            step = canary.state.step + 1
            return _advanced(canary, step, "step", decision.reason, now_ms, splitter, resolver)
        case Action.FINISH:
            return Move(_ended(canary, PROMOTED, decision.reason, now_ms))
        case Action.ROLL_BACK:
            return _restored(canary, ROLLED_BACK, decision.reason, now_ms)
        case Action.END:
            return Move(_ended(canary, ENDED, decision.reason, now_ms))
    return None


def guarded(move: Move, splitter: ServiceSplitter | None) -> Move:
    """Makes an update fail after a user's edit of the splitter, unless the canary is giving up anyway.

    The log compares the splitter only for a command that writes it. Any other command adopts the edit, which
    a later rollback would overwrite. So this update writes the current splitter again, unchanged.
    """
    if move.splitter or move.drops or move.canary.state.phase not in (*ACTIVE, PROMOTED):
        return move
    return replace(move, splitter=encoded(splitter)) if splitter else replace(move, drops=True)


def aborted(canary: ServiceCanary, reason: str, now_ms: int) -> Move:
    """Restores the original splitter. Raises Conflict if the canary has ended."""
    _check_active(canary)
    return _restored(canary, ABORTED, reason, now_ms)


def rolled_back(
    canary: ServiceCanary,
    reason: str,
    now_ms: int,
    splitter: ServiceSplitter | None,
    resolver: ServiceResolver | None,
) -> Move:
    """Sends all calls back to the old version, even after a promotion.

    If the old version is not the DefaultSubset, a splitter stays to send the calls there.
    """
    move, old = _restored(canary, ROLLED_BACK, reason, now_ms), old_side(canary, splitter).subset
    if move.drops and resolver and resolver.default_subset != old:
        return Move(move.canary, encoded(at_weight(replace(canary, stable=old), None, resolver, 0)))
    return move


def paused(canary: ServiceCanary, reason: str, now_ms: int) -> Move:
    """Pauses the canary at its current weight. Raises Conflict unless the canary is running."""
    if canary.state.phase != RUNNING:
        raise Conflict(f"the canary of {canary.name!r} is {canary.state.phase}, not running")
    return Move(with_event(_phase(canary, PAUSED), now_ms, "pause", reason))


def resumed(canary: ServiceCanary, reason: str, now_ms: int) -> Move:
    """Resumes the canary by restarting its current rollout step. Raises Conflict unless it is paused."""
    if canary.state.phase != PAUSED:
        raise Conflict(f"the canary of {canary.name!r} is {canary.state.phase}, not paused")
    return Move(with_event(_phase(canary, RUNNING), now_ms, "resume", reason))


def promoted(
    canary: ServiceCanary,
    reason: str,
    now_ms: int,
    splitter: ServiceSplitter | None,
    resolver: ServiceResolver | None,
) -> Move:
    """Jumps to the last step's weight without any check. Raises Conflict if the canary has ended."""
    _check_active(canary)
    last = len(canary.steps)
    move = _advanced(canary, last, "promote", reason, now_ms, splitter, resolver)
    return replace(move, canary=_phase(move.canary, PROMOTED))


def _advanced(
    canary: ServiceCanary,
    step: int,
    event: str,
    reason: str,
    now_ms: int,
    splitter: ServiceSplitter | None,
    resolver: ServiceResolver | None,
) -> Move:
    moved = replace(canary, status=replace(canary.state, step=step))
    written = encoded(at_weight(canary, splitter, resolver, moved.weight))
    return Move(with_event(moved, now_ms, event, reason), written)


def _restored(canary: ServiceCanary, phase: str, reason: str, now_ms: int) -> Move:
    ended = _ended(canary, phase, reason, now_ms)
    if not canary.state.step:
        return Move(ended)  # the canary has not changed the splitter yet
    before = canary.state.before
    return Move(ended, encoded(entry_of(dict(before)))) if before else Move(ended, drops=True)


def _ended(canary: ServiceCanary, phase: str, reason: str, now_ms: int) -> ServiceCanary:
    weight = canary.weight if phase in (PROMOTED, ENDED) else 0.0
    return with_event(_phase(canary, phase), now_ms, phase, reason, weight)


def _phase(canary: ServiceCanary, phase: str) -> ServiceCanary:
    baseline = canary.state.baseline if phase in ACTIVE else ()
    return replace(canary, status=replace(canary.state, phase=phase, baseline=baseline))


def _check_active(canary: ServiceCanary) -> None:
    if canary.state.phase == ENDED:
        raise Conflict(f"the canary of {canary.name!r} has ended: {canary.state.history[-1].reason}")
    if not canary.is_active:
        raise Conflict(f"the canary of {canary.name!r} has ended: {canary.state.phase}")
