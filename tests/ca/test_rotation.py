"""The table of a root's life: which step follows which, and never too early."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ca.rotation import (
    SKEW_MS,
    TRANSITIONS,
    Phase,
    RotationState,
    Step,
    due_ms,
    is_step_allowed,
    next_step,
    retire_at_ms,
)

HOUR_MS = 3_600_000
times = st.integers(0, 10**13)


def test_rotation_steps_cycle_back_to_steady_phase() -> None:
    assert set(TRANSITIONS) == set(Phase)
    phase, seen = Phase.EMPTY, []
    for _ in range(4):
        seen.append(TRANSITIONS[phase].step)
        phase = TRANSITIONS[phase].leads_to
    assert seen == [Step.INSTALL, Step.REQUEST, Step.SWITCH, Step.RETIRE]
    assert phase is Phase.STEADY


@pytest.mark.parametrize("phase", list(Phase))
def test_rotation_steps_must_run_in_order(phase: Phase) -> None:
    assert [step for step in Step if is_step_allowed(phase, step)] == [TRANSITIONS[phase].step]


@pytest.mark.parametrize("phase", [Phase.STEADY, Phase.SWITCHED])
@pytest.mark.parametrize(("leaf_days", "lead_ms"), [(1, 2 * (86_400_000 + SKEW_MS)), (30, 7 * 86_400_000)])
def test_external_chain_falls_back_shortly_before_its_end(phase, leaf_days, lead_ms):
    ends_ms = 10**12
    state = RotationState(phase, leaf_days * 86_400_000, ends_ms, ends_ms, has_external_chain=True)
    assert next_step(state, ends_ms - lead_ms - 1) is None
    assert next_step(state, ends_ms - lead_ms) is Step.FALL_BACK


def test_root_rotation_starts_two_leaf_ttls_before_root_expiry() -> None:
    ends = 1000 * HOUR_MS
    steady = RotationState(Phase.STEADY, leaf_ttl_ms=72 * HOUR_MS, root_ends_ms=ends)
    early = ends - 2 * (72 * HOUR_MS + SKEW_MS)
    assert due_ms(steady) == early
    assert next_step(steady, early - 1) is None
    assert next_step(steady, early) is Step.REQUEST


@pytest.mark.invariant("rotation")
@given(switched=times, ttl=st.integers(10_000, 366 * 24 * HOUR_MS), last=times)
def test_old_root_outlives_every_leaf_despite_clock_skew(switched: int, ttl: int, last: int) -> None:
    at = retire_at_ms(switched, ttl, last)
    assert at >= switched + ttl + SKEW_MS
    assert at >= last + SKEW_MS
    position = RotationState(Phase.SWITCHED, ttl, retire_at_ms=at)
    assert next_step(position, at - 1) is None
    assert next_step(position, at) is Step.RETIRE
