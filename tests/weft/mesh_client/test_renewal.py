"""When to renew, and how long to wait after failures."""

import pytest

from weft.mesh_client.renewal import (
    BACKOFF_MAX_S,
    ROTATION_SPREAD_S,
    backoff_s,
    renewal_after_rotation,
    renewal_at,
    renewal_backoff_s,
)

TTL_72H = 72 * 3600.0


@pytest.mark.parametrize("ttl_s", [20.0, 60.0, TTL_72H])
@pytest.mark.parametrize("draw", [0.0, 0.5, 0.999999])
def test_renewal_is_due_between_third_and_half_of_lifetime(ttl_s: float, draw: float) -> None:
    share = (renewal_at(1000.0, 1000.0 + ttl_s, draw) - 1000.0) / ttl_s
    assert 0.333 < share < 0.5


def test_jitter_spreads_renewals() -> None:
    dues = {renewal_at(0.0, TTL_72H, draw / 100) for draw in range(100)}
    assert max(dues) - min(dues) > TTL_72H * 0.16


def test_expired_certificate_is_renewed_immediately() -> None:
    assert renewal_at(1000.0, 900.0, 0.7) == 1000.0


def test_backoff_doubles_up_to_maximum_with_jitter() -> None:
    assert [backoff_s(failures, 1.0) for failures in (1, 2, 3, 4)] == [0.2, 0.4, 0.8, 1.6]
    assert backoff_s(1, 0.0) == 0.1
    assert backoff_s(10_000, 1.0) == BACKOFF_MAX_S


@pytest.mark.parametrize("left_s", [5.0, 15.0, 30.0, TTL_72H / 2])
@pytest.mark.parametrize("draw", [0.0, 0.5, 0.999999])
def test_renewal_is_retried_within_last_half_second_before_expiry(left_s: float, draw: float) -> None:
    now, failures = 0.0, 1
    while (then := now + renewal_backoff_s(failures, now, left_s, draw)) < left_s:
        now, failures = then, failures + 1
    assert left_s - 0.5 <= now < then <= left_s + 0.5


@pytest.mark.parametrize("left_s", [60.0, -60.0])
def test_normal_backoff_applies_far_from_expiry(left_s: float) -> None:
    waits = [renewal_backoff_s(failures, 0.0, left_s, 1.0) for failures in (1, 4, 100)]
    assert waits == [0.2, 1.6, BACKOFF_MAX_S]


@pytest.mark.invariant("rotation")
@pytest.mark.parametrize("left_s", [10.0, 40.0, TTL_72H])
@pytest.mark.parametrize("draw", [0.0, 0.5, 0.999999])
def test_root_change_schedules_early_jittered_renewal(left_s: float, draw: float) -> None:
    wait_s = renewal_after_rotation(1000.0, 1000.0 + left_s, draw) - 1000.0
    assert wait_s == pytest.approx(draw * min(ROTATION_SPREAD_S, left_s / 4))


def test_expired_certificate_is_renewed_immediately_after_root_rotation() -> None:
    assert renewal_after_rotation(1000.0, 900.0, 0.7) == 1000.0
