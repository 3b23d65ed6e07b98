"""Turns a decision or an operator's command into a canary's next status and splitter."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from weft.protocol.automatic_steps import STUCK
from weft.protocol.findings import RolloutFinding

from ...catalog.cross_table.canaries import splitter_and_resolver
from ...catalog.state import State
from ...catalog.versions import versions_in_mesh
from ...config_entries.canary import (
    ABORTED,
    ACTIVE,
    ENDED,
    FINDINGS_MAX,
    PAUSED,
    PROMOTED,
    ROLLED_BACK,
    RUNNING,
    CanaryFinding,
    ServiceCanary,
    with_event,
    with_losers,
)
from ...config_entries.canary_splitter import splitter_at_weight, stable_split
from ...config_entries.kinds import encode_entry, entry_from_json
from ...config_entries.routing import ServiceResolver, ServiceSplitter
from ...errors import Conflict
from .decide import Action, Decision

PAUSE = "pause"  # the event


@dataclass(frozen=True, slots=True)
class Transition:
    """The writes of one canary state change: the updated canary, and any change to its service-splitter.

    `splitter` is the new splitter's JSON, if any. `drops` deletes the splitter.
    """

    canary: ServiceCanary
    splitter: bytes = b""
    drops: bool = False


class Setting(NamedTuple):
    """The service's entries, and the versions that its instances have."""

    splitter: ServiceSplitter | None
    resolver: ServiceResolver | None
    versions: frozenset[str]


def setting_of(state: State, service: str) -> Setting:
    return Setting(
        *splitter_and_resolver(state, service), frozenset(versions_in_mesh(state, service).values())
    )


def apply_decision(
    canary: ServiceCanary, decision: Decision, now_ms: int, setting: Setting
) -> Transition | None:
    match decision.act:
        case Action.ADVANCE:
            step = canary.state.step + 1
            return _advance_to_step(canary, step, "step", decision.reason, now_ms, setting)
        case Action.FINISH:
            return Transition(_as_winner(_end_canary(canary, PROMOTED, decision.reason, now_ms), setting))
        case Action.ROLL_BACK:
            return _take_back(canary, ROLLED_BACK, decision.reason, now_ms)
        case Action.END:
            return Transition(_end_canary(canary, ENDED, decision.reason, now_ms))
    return None


def with_splitter_cas(move: Transition, splitter: ServiceSplitter | None) -> Transition:
    """Returns `move` with a compare-and-set on the service-splitter, so that it fails after a user's edit.

    An update that ends the canary without a promotion needs none. The log compares the splitter only for a
    command that writes it. Any other command adopts the edit, which a later rollback would overwrite. So this
    update writes the current splitter again, unchanged.
    """
    is_in_force = move.canary.state.phase in (*ACTIVE, PROMOTED)
    if move.splitter or move.drops or move.canary.version or not is_in_force:
        return move
    return replace(move, splitter=encode_entry(splitter)) if splitter else replace(move, drops=True)


def abort_canary(canary: ServiceCanary, reason: str, now_ms: int) -> Transition:
    """Sends all calls back to the old version. Raises Conflict if the canary has ended."""
    _check_active(canary)
    return _take_back(canary, ABORTED, reason, now_ms)


def roll_back_canary(
    canary: ServiceCanary,
    reason: str,
    now_ms: int,
    setting: Setting,
) -> Transition:
    """Sends all calls back to the old version, even after a promotion.

    If the old version is not the DefaultSubset, a splitter stays to send the calls there.
    """
    move = _take_back(canary, ROLLED_BACK, reason, now_ms)
    old = stable_split(canary, setting.splitter).subset
    resolver = setting.resolver
    if move.drops and resolver and resolver.default_subset != old:
        all_to_old = splitter_at_weight(replace(canary, stable=old), None, resolver, 0)
        return Transition(move.canary, encode_entry(all_to_old))
    return move


def pause_canary(canary: ServiceCanary, reason: str, now_ms: int) -> Transition:
    """Returns the update that pauses the canary. Raises Conflict unless the canary is running."""
    if canary.state.phase != RUNNING:
        raise Conflict(f"the canary of {canary.name!r} is {canary.state.phase}, not running")
    return Transition(with_event(_with_phase(canary, PAUSED), now_ms, PAUSE, reason))


def halt_canary(
    canary: ServiceCanary,
    reason: str,
    now_ms: int,
    setting: Setting,
) -> Transition:
    """Pauses the canary at the weight of its step, also if it has just been rolled back."""
    return _at_its_weight(with_event(_with_phase(canary, PAUSED), now_ms, STUCK, reason), setting)


def note_rollback(canary: ServiceCanary, reason: str, now_ms: int) -> Transition:
    """Adds an event to a canary that is rolled back, which ends the leader's check of the rollback."""
    return Transition(_end_canary(canary, ROLLED_BACK, reason, now_ms))


def with_findings(move: Transition, findings: Sequence[RolloutFinding]) -> Transition:
    """Adds the grounds of the event that `move` records."""
    *earlier, event = move.canary.state.history
    event = replace(event, findings=tuple(map(CanaryFinding.of, findings[-FINDINGS_MAX:])))
    status = replace(move.canary.state, history=(*earlier, event))
    return replace(move, canary=replace(move.canary, status=status))


def resume_canary(canary: ServiceCanary, reason: str, now_ms: int) -> Transition:
    """Resumes the canary by restarting its current rollout step. Raises Conflict unless it is paused."""
    if canary.state.phase != PAUSED:
        raise Conflict(f"the canary of {canary.name!r} is {canary.state.phase}, not paused")
    return Transition(with_event(_with_phase(canary, RUNNING), now_ms, "resume", reason))


def promote_canary(
    canary: ServiceCanary,
    reason: str,
    now_ms: int,
    setting: Setting,
) -> Transition:
    """Jumps to the last step's weight without any check. Raises Conflict if that cannot be."""
    _check_active(canary)
    if canary.version and canary.version not in setting.versions:
        raise Conflict(
            f"{canary.name!r} has no instance of {canary.version}: deploy one, or abort the canary"
        )
    last = len(canary.steps)
    move = _advance_to_step(canary, last, "promote", reason, now_ms, setting)
    return replace(move, canary=_as_winner(_with_phase(move.canary, PROMOTED), setting))


def _advance_to_step(
    canary: ServiceCanary,
    step: int,
    event: str,
    reason: str,
    now_ms: int,
    setting: Setting,
) -> Transition:
    moved = replace(canary, status=replace(canary.state, step=step))
    return _at_its_weight(with_event(moved, now_ms, event, reason), setting)


def _at_its_weight(canary: ServiceCanary, setting: Setting) -> Transition:
    if canary.version:  # the discovery chain reads the weight from the canary itself
        return Transition(canary)
    splitter = splitter_at_weight(canary, setting.splitter, setting.resolver, canary.weight)
    return Transition(canary, encode_entry(splitter))


def _as_winner(canary: ServiceCanary, setting: Setting) -> ServiceCanary:
    if not canary.version:
        return canary
    return with_losers(
        canary, setting.versions - {canary.version}, {*canary.state.rejected} - {canary.version}
    )


def _take_back(canary: ServiceCanary, phase: str, reason: str, now_ms: int) -> Transition:
    ended = _end_canary(canary, phase, reason, now_ms)
    if canary.version:
        rejected = (canary.version, *canary.state.rejected)
        inherited = canary.losers if canary.is_active else ()  # those of its own promotion win again
        return Transition(with_losers(ended, (*rejected, *inherited), rejected))
    if not canary.state.step:
        return Transition(ended)  # the canary has not changed the splitter yet
    before = canary.state.before
    if not before:
        return Transition(ended, drops=True)
    return Transition(ended, encode_entry(entry_from_json(dict(before))))


def _end_canary(canary: ServiceCanary, phase: str, reason: str, now_ms: int) -> ServiceCanary:
    weight = canary.weight if phase in (PROMOTED, ENDED) else 0.0
    return with_event(_with_phase(canary, phase), now_ms, phase, reason, weight)


def _with_phase(canary: ServiceCanary, phase: str) -> ServiceCanary:
    baseline = canary.state.baseline if phase in ACTIVE else ()
    return replace(canary, status=replace(canary.state, phase=phase, baseline=baseline))


def _check_active(canary: ServiceCanary) -> None:
    if canary.state.phase == ENDED:
        raise Conflict(f"the canary of {canary.name!r} has ended: {canary.state.history[-1].reason}")
    if not canary.is_active:
        raise Conflict(f"the canary of {canary.name!r} has ended: {canary.state.phase}")
