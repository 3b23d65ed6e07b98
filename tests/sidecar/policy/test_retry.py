"""Once more, but only where nothing was processed and the body is held whole."""

from dataclasses import dataclass

import pytest

from sidecar.config.traffic import RetryOn, RetryPolicy
from sidecar.policy.failures import FailureKind, can_retry, is_retriable
from sidecar.policy.retry import RetryBudget, backoff_s


@dataclass(eq=False)
class Begun:
    requests: int
    active: int


SAFE = [FailureKind.CONNECT_FAILED, FailureKind.REFUSED_STREAM, FailureKind.ABOVE_GOAWAY, FailureKind.STALE]
UNSAFE = [FailureKind.CONNECTION_LOST, FailureKind.RESET, FailureKind.TIMED_OUT]


def test_every_failure_kind_is_classified() -> None:
    assert {*SAFE, *UNSAFE, FailureKind.MALFORMED} == set(FailureKind)


@pytest.mark.invariant("retries")
@pytest.mark.parametrize("why", SAFE)
def test_unprocessed_request_is_retried_up_to_attempt_limit(why: FailureKind) -> None:
    last = 10 if why is FailureKind.ABOVE_GOAWAY else 2
    assert can_retry(last - 1, why, body_whole=True)
    assert not can_retry(last, why, body_whole=True)


@pytest.mark.parametrize("why", UNSAFE)
def test_possibly_processed_request_is_not_retried_by_default(why: FailureKind) -> None:
    assert not can_retry(1, why, body_whole=True)


@pytest.mark.invariant("retries")
def test_request_is_not_retried_unless_body_is_fully_buffered() -> None:
    assert not can_retry(1, FailureKind.REFUSED_STREAM, body_whole=False)


def test_request_is_not_retried_after_response_starts() -> None:
    assert not can_retry(1, FailureKind.REFUSED_STREAM, body_whole=True, answered=True)


@pytest.mark.parametrize("why", UNSAFE)
def test_policy_can_enable_retry_of_possibly_processed_request(why: FailureKind) -> None:
    policy = RetryPolicy(attempts_max=3, on=frozenset((RetryOn.SERVER_ERROR,)))
    assert can_retry(2, why, body_whole=True, policy=policy)
    assert not can_retry(3, why, body_whole=True, policy=policy)
    assert not can_retry(2, why, body_whole=False, policy=policy)
    assert not can_retry(2, why, body_whole=True, answered=True, policy=policy)
    assert not can_retry(1, why, body_whole=True, policy=RetryPolicy(on=frozenset((RetryOn.CANCELLED,))))


def test_stream_reset_is_retried_if_its_grpc_status_matches_retry_on() -> None:
    policy = RetryPolicy(on=frozenset((RetryOn.CANCELLED,)))
    assert can_retry(1, FailureKind.RESET, body_whole=True, policy=policy, grpc_status=1)
    assert not can_retry(1, FailureKind.RESET, body_whole=True, policy=policy, grpc_status=13)


@pytest.mark.parametrize(
    ("word", "http_status", "grpc_status", "retried"),
    [
        (RetryOn.SERVER_ERROR, 500, -1, True),
        (RetryOn.SERVER_ERROR, 499, -1, False),
        (RetryOn.SERVER_ERROR, 200, 13, False),
        (RetryOn.GATEWAY_ERROR, 503, -1, True),
        (RetryOn.GATEWAY_ERROR, 500, -1, False),
        (RetryOn.RETRIABLE_4XX, 409, -1, True),
        (RetryOn.RETRIABLE_4XX, 404, -1, False),
        (RetryOn.UNAVAILABLE, 200, 14, True),
        (RetryOn.UNAVAILABLE, 200, 13, False),
        (RetryOn.INTERNAL, 200, 13, True),
        (RetryOn.RESOURCE_EXHAUSTED, 200, 8, True),
        (RetryOn.DEADLINE_EXCEEDED, 200, 4, True),
        (RetryOn.CANCELLED, 200, 1, True),
        (RetryOn.UNAVAILABLE, 200, 0, False),
    ],
)
def test_response_is_retried_if_status_matches_retry_policy(
    word: RetryOn, http_status: int, grpc_status: int, retried: bool
) -> None:
    assert is_retriable(RetryPolicy(on=frozenset((word,))), http_status, grpc_status) is retried
    if http_status != 200:
        listed = RetryPolicy(status_codes=frozenset((http_status,)))
        assert is_retriable(listed, http_status, grpc_status)


def test_back_off_doubles_up_to_its_bound_with_full_jitter() -> None:
    policy = RetryPolicy(backoff_base_s=0.1, backoff_max_s=0.35)
    assert [round(backoff_s(policy, retry, 1.0), 3) for retry in (1, 2, 3, 4)] == [0.1, 0.2, 0.35, 0.35]
    assert backoff_s(policy, 1, 0.0) == 0.0 and backoff_s(policy, 1000, 0.5) == 0.175


def test_retry_budget_is_percentage_of_non_retry_requests() -> None:
    """So a total outage adds a fifth to the load at most."""
    budget, counted = RetryBudget(RetryPolicy(budget_percent=20, budget_min=0)), Begun(0, 120)
    assert not budget.has_room(counted, 0.0, retrying=False), "nothing is saved yet"
    counted.requests += 1000
    while budget.has_room(counted, 0.0, retrying=False):
        budget.spend()
        budget.running += 1
    assert budget.running == 20
    least = RetryBudget(RetryPolicy(budget_percent=20, budget_min=3))
    least.running = 2
    assert least.has_room(Begun(3, 3), 0.0, retrying=False)
    least.running = 3
    assert not least.has_room(Begun(4, 4), 0.0, retrying=False)
    assert least.has_room(Begun(4, 4), 0.0, retrying=True), "one of the three goes on"


def test_retry_budget_counts_finished_retries_too() -> None:
    """Retries that are over at once: of 1000 requests 200 may be, however often each is tried."""
    budget, counted = RetryBudget(RetryPolicy(budget_percent=20, budget_min=0)), Begun(0, 100)
    made = 0
    for _ in range(1000):
        counted.requests += 1
        budget.running = 0
        while made < 5 * counted.requests and budget.has_room(counted, 0.0, retrying=budget.running > 0):
            budget.spend()
            budget.running = 1
            made += 1
    assert 190 <= made <= 200


def test_unused_retry_budget_accumulates_only_up_to_burst() -> None:
    budget, counted = RetryBudget(RetryPolicy(budget_percent=20, budget_min=0)), Begun(0, 20)
    budget.running = 1
    counted.requests += 10_000
    made = 0
    while budget.has_room(counted, 0.0, retrying=True):
        budget.spend()
        made += 1
    assert made == 10


@pytest.mark.parametrize("per_second", [5, 10, 100])
def test_default_budget_adds_under_a_third_to_the_load_of_a_failing_service(per_second: int) -> None:
    budget, counted, retries = RetryBudget(RetryPolicy()), Begun(0, 1), 0
    for number in range(60 * per_second):
        counted.requests += 1
        for _ in range(3):
            if budget.has_room(counted, number / per_second, retrying=False):
                budget.spend()
                retries += 1
    assert 0.2 * counted.requests < retries < 0.3 * counted.requests


def test_quiet_route_regains_its_retries_with_time() -> None:
    budget, counted = RetryBudget(RetryPolicy(budget_percent=0, budget_min=3)), Begun(0, 1)
    made = []
    for now in (0.0, 1.0, 11.0):
        made.append(0)
        while budget.has_room(counted, now, retrying=False):
            budget.spend()
            made[-1] += 1
    assert made == [10, 0, 3]
