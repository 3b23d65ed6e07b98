"""The rates of signatures and of requests: token buckets with the time as an argument."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.limits.rate import RateLimit


@pytest.mark.invariant("signing-rate")
def test_token_bucket_allows_burst_then_steady_rate() -> None:
    limit = RateLimit(per_s=2, burst=3)
    assert [limit.take("a", 0.0) for _ in range(4)] == [True, True, True, False]
    assert not limit.take("a", 0.4)
    assert limit.take("a", 0.5)
    assert not limit.take("a", 0.5)


@pytest.mark.invariant("signing-rate")
def test_each_key_has_its_own_bucket() -> None:
    limit = RateLimit(per_s=1, burst=1)
    assert limit.take("a", 0.0)
    assert not limit.take("a", 0.0)
    assert limit.take("b", 0.0)


def test_idle_bucket_refills_only_up_to_burst() -> None:
    limit = RateLimit(per_s=1, burst=2)
    limit.take("a", 0.0)
    assert [limit.take("a", 1000.0) for _ in range(3)] == [True, True, False]


def test_least_recently_used_bucket_is_evicted() -> None:
    limit = RateLimit(per_s=1, burst=2, buckets_max=10)
    for n in range(9):
        limit.take(f"old-{n}", 0.0)
    limit.take("busy", 100.0)
    limit.take("busy", 100.0)
    for n in range(9):
        assert limit.take(f"new-{n}", 100.0)
        assert len(limit) <= 10
    assert not limit.take("busy", 100.0), "an exhausted bucket must not be forgotten before a quiet one"


@given(st.lists(st.tuples(st.floats(0, 5), st.sampled_from("abc")), max_size=200), st.floats(0.1, 50))
def test_admissions_never_exceed_burst_plus_rate(steps: list[tuple[float, str]], per_s: float) -> None:
    limit, now, burst = RateLimit(per_s, 5), 0.0, 5
    taken: dict[str, list[float]] = {}
    for pause, key in steps:
        now += pause
        if limit.take(key, now):
            taken.setdefault(key, []).append(now)
    for times in taken.values():
        for first in range(len(times)):
            for last in range(first, len(times)):
                assert last - first + 1 <= burst + per_s * (times[last] - times[first]) + 1e-6


@given(st.lists(st.floats(0, 100), min_size=2, max_size=50))
def test_backward_clock_step_grants_no_extra_tokens(times: list[float]) -> None:
    limit = RateLimit(per_s=1, burst=3)
    allowed = sum(limit.take("a", now) for now in times)
    assert allowed <= 3 + max(times) - times[0] + max(times) + 1e-6
