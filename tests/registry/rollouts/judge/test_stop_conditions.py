"""When experiments stop: what conditions say, and what of measurements counts."""

from typing import Any

import pytest

from registry.config_entries.errors import InvalidEntry
from registry.config_entries.stop_conditions import parse
from registry.measurements.tally import Tally
from registry.rollouts.judge.stop_conditions import ConditionResult, evaluate_condition
from tests.support.control_plane.tallies import latencies


@pytest.mark.parametrize(
    ("text", "shown", "limit"),
    [
        ("error-rate>5%", "error-rate>5%", 0.05),
        (" error-rate > 0.5% ", "error-rate>0.5%", 0.005),
        ("p99>500ms", "p99>500ms", 0.5),
        ("web p50>1.5s", "web p50>1.5s", 1.5),
    ],
)
def test_valid_conditions_parse_and_round_trip(text: str, shown: str, limit: float) -> None:
    found = parse(text, "StopIf[0]")
    assert (str(found), found.limit) == (shown, pytest.approx(limit))
    assert parse(str(found), "") == found, "what is kept reads as itself"


@pytest.mark.parametrize(
    "text",
    ["", "error-rate", "error-rate>5", "error-rate>101%", "error-rate<5%", "p99>0s", "p99>2h", "p98>1s",
     "p99>5%", "a b error-rate>5%", "error-rate>" + "1" * 300 + "%"],
)  # fmt: skip
def test_invalid_condition_error_shows_expected_syntax(text: str) -> None:
    with pytest.raises(InvalidEntry, match=r"StopIf\[0\]: .*write "):
        parse(text, "StopIf[0]")


def judged(text: str, *instances: Tally) -> ConditionResult:
    """In an experiment of `orders`."""
    return evaluate_condition(parse(text, ""), "orders", instances)


def finding(text: str, **counts: Any) -> tuple[bool, str]:
    found = judged(text, Tally(**counts))
    return found.is_met, found.message


def test_error_rate_over_limit_triggers_stop_condition() -> None:
    assert finding("error-rate>5%", ended=100, failed=5) == (
        False,
        "error-rate of orders is 5% (limit: error-rate>5%)",
    )
    assert finding("error-rate>5%", ended=100, failed=6)[0]


def test_injected_failures_are_excluded_from_error_rate() -> None:
    """Of 100 calls an experiment failed 50, and the application 2 of the other 50."""
    assert finding("error-rate>5%", ended=100, failed=52, injected=50) == (
        False,
        "error-rate of orders is 4% (limit: error-rate>5%)",
    )
    assert finding("error-rate>3%", ended=100, failed=52, injected=50)[0]


@pytest.mark.parametrize(("unanswered", "given_up", "is_met"), [(6, 6, True), (50, 0, False), (95, 0, True)])
def test_error_rate_includes_abandoned_calls_but_not_hedged_cancellations(
    unanswered: int, given_up: int, is_met: bool
) -> None:
    tally = Tally(100, unanswered=unanswered)
    tally.given_up = given_up
    assert judged("error-rate>5%", tally).is_met == is_met


def test_condition_needs_minimum_call_count() -> None:
    met, told = finding("error-rate>5%", ended=19, failed=19)
    assert (met, told) == (False, "orders: 19 calls in 10 s are too few to judge")
    assert not finding("error-rate>5%", ended=100, failed=100, injected=100)[0], "nobody else called"
    assert finding("error-rate>5%", ended=20, failed=19)[0]


def test_fake_successes_of_one_instance_do_not_hide_failures() -> None:
    found = judged("error-rate>5%", Tally(10**6, 0), Tally(100, 40), Tally(100, 0))
    assert found.is_met
    assert found.message.startswith(
        "error-rate of orders without the instance that tells of most successes is 20%"
    )


def test_idle_or_healthy_instance_does_not_trigger_stop() -> None:
    assert not judged("error-rate>5%", Tally(1000, 20), Tally(2, 2)).is_met, "too few to judge alone"
    assert not judged("error-rate>5%", Tally(1000, 20), Tally(100, 2)).is_met


def test_latency_condition_compares_p99_with_limit() -> None:
    assert judged("p99>100ms", Tally(100, 0, latencies({0.2: 100}))).is_met
    assert not judged("p99>1s", Tally(100, 0, latencies({0.2: 100}))).is_met
