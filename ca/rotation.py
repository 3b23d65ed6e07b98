"""The state machine of root CA rotation: which step comes next, and when. Sans-IO.

    phase       step      due
    EMPTY       INSTALL   at once: there is no root, or its key is not in the catalog yet
    STEADY      REQUEST   when the root's end comes near; an operator may ask at any time
    REQUESTED   SWITCH    at once: a new root, cross-signed by the old, signs from now on
    SWITCHED    RETIRE    when the last leaf of the old root has ended on every clock, and all peers hold
                          the new root; it waits PEER_WAIT_MS for them

A root with an external chain cannot be renewed without the operator. Its step is FALL_BACK instead of
REQUEST: a switch to a self-signed root. That step, like an operator's change of the chain, does not wait for
RETIRE.

The phase is replicated, and the leader reads the next step from this table. A leader that dies between two
steps leaves the next one to its successor; a step taken twice loses its compare-and-set. All times are
milliseconds since the Unix epoch.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from weft.kernel.limits import CLOCK_SKEW_S

SKEW_MS = CLOCK_SKEW_S * 1000
ROOT_TTL_MS_MIN = 60 * 60 * 1000  # the shortest root lifetime; operators could not follow faster rotations
ROOT_TTL_MS_MAX = 30 * 365 * 24 * 60 * 60 * 1000
# A root's TTL must be at least this many times the leaf TTL. Switching to a new root takes one leaf TTL, and
# retiring the old root takes another.
ROOT_TTL_LEAVES_MIN = 4
# How long the old root's retirement waits for peered clusters to get the new root. That is enough to repair a
# peering, yet a lost peer cannot block the retirement for ever.
PEER_WAIT_MS = 24 * 60 * 60 * 1000
# The CA gives up an external chain at most this long before its end, even if leaves live longer. Warnings
# begin 30 days before the end, and must leave time to renew.
FALL_BACK_LEAD_MS_MAX = 7 * 24 * 60 * 60 * 1000


class Phase(Enum):
    """The phase of the rotation. The values are replicated and must never change."""

    EMPTY = 0
    STEADY = 1
    REQUESTED = 2
    SWITCHED = 3


class Step(Enum):
    INSTALL = "install"
    REQUEST = "request"
    SWITCH = "switch"
    RETIRE = "retire"
    FALL_BACK = "fall-back"


@dataclass(frozen=True, slots=True)
class RotationState:
    """The state of a root rotation. `root_ends_ms` is the expiry of the signing root. `retire_at_ms` applies
    only in phase SWITCHED."""

    phase: Phase
    leaf_ttl_ms: int
    root_ends_ms: int = 0
    retire_at_ms: int = 0
    awaits_peers: bool = False  # a peered cluster lacks the new root, and still depends on the old one
    has_external_chain: bool = False


class Transition(NamedTuple):
    step: Step
    due_ms: Callable[[RotationState], int]
    leads_to: Phase


def _due_immediately(_state: RotationState) -> int:
    return 0


def _rotation_due_ms(state: RotationState) -> int:
    """Returns when the next rotation must begin: about two leaf TTLs before the root expires. So every leaf
    certificate gets its full lifetime, and expires before its root."""
    lead_ms = 2 * (state.leaf_ttl_ms + SKEW_MS)
    return state.root_ends_ms - (min(lead_ms, FALL_BACK_LEAD_MS_MAX) if state.has_external_chain else lead_ms)


def _retirement_due_ms(state: RotationState) -> int:
    if not state.awaits_peers:
        return state.retire_at_ms
    # Wait up to PEER_WAIT_MS for the peered clusters, but do not delay the next rotation.
    return max(state.retire_at_ms, min(state.retire_at_ms + PEER_WAIT_MS, _rotation_due_ms(state)))


TRANSITIONS: dict[Phase, Transition] = {
    Phase.EMPTY: Transition(Step.INSTALL, _due_immediately, Phase.STEADY),
    Phase.STEADY: Transition(Step.REQUEST, _rotation_due_ms, Phase.REQUESTED),
    Phase.REQUESTED: Transition(Step.SWITCH, _due_immediately, Phase.SWITCHED),
    Phase.SWITCHED: Transition(Step.RETIRE, _retirement_due_ms, Phase.STEADY),
}
FALL_BACK = Transition(Step.FALL_BACK, _rotation_due_ms, Phase.SWITCHED)


def _next_transition(state: RotationState) -> Transition:
    row = TRANSITIONS[state.phase]
    if state.has_external_chain and (row.step is Step.REQUEST or FALL_BACK.due_ms(state) < row.due_ms(state)):
        return FALL_BACK
    return row


def next_step(state: RotationState, now_ms: int, settled_ms: int | None = None) -> Step | None:
    """Returns the rotation step that is due now, or None.

    RETIRE cannot be undone, so it is timed by `settled_ms`, which ignores recent clock jumps. But once the
    next rotation is due, RETIRE is timed by `now_ms` like the other steps.
    """
    row = _next_transition(state)
    if row.step is Step.RETIRE and settled_ms is not None and now_ms < _rotation_due_ms(state):
        now_ms = settled_ms
    return row.step if now_ms >= row.due_ms(state) else None


def due_ms(state: RotationState) -> int:
    return _next_transition(state).due_ms(state)


def root_ttl_ms_min(leaf_ttl_ms: int) -> int:
    return max(ROOT_TTL_MS_MIN, ROOT_TTL_LEAVES_MIN * leaf_ttl_ms)


def is_step_allowed(phase: Phase, step: Step) -> bool:
    """Whether `step` is allowed in `phase`. Ignores due times, since an operator may REQUEST at any time."""
    return TRANSITIONS[phase].step is step


def retire_at_ms(switched_ms: int, leaf_ttl_ms: int, last_leaf_ends_ms: int) -> int:
    """Returns when the old root may retire.

    `last_leaf_ends_ms` is the latest expiry of all recorded leaves. It matters if the leaf TTL was shortened.
    """
    return max(switched_ms + leaf_ttl_ms, last_leaf_ends_ms) + SKEW_MS
