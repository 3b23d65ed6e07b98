"""A canary judges each gRPC method and each named route, however rare."""

import pytest

from registry.config_entries.fields import ITEMS_MAX
from registry.measurements.operations import CALLER_OPERATIONS_MAX, HUNG_S
from registry.measurements.sample import Trust
from registry.measurements.tally import Tally, status_bit
from registry.rollouts.canary.decide import Observation, decide
from registry.rollouts.canary.past import PreviousSteps
from registry.rollouts.canary.trial import Trial
from tests.registry.rollouts.canary.test_decide import BACK, FULL, HALF, HOLD, ON, SEEN, TOLD, calls, canary

PAY = "shop.Till/Pay"
WELL, DEAD = calls(10), calls(10, 10, statuses=status_bit(12))
DENIED = calls(10, client_errors=10, statuses=status_bit(7))


def report(meter, methods, at=61, route="", told=None):
    """The methods come on top of many good calls. `told` is the callers' report, if that differs."""
    total = Tally.merge(methods.values())
    for edge, tally in (SEEN, total), (TOLD._replace(route=route), told or total):
        meter.add(at, edge._replace(route=""), calls(100_000))
        meter.add(at, edge, tally)
    for name, tally in () if route else methods.items():
        meter.add_method(at, SEEN._replace(route=name), tally)


def measured(trial, it=HALF, at=61):
    return trial.measure(it, at, Trust.BOTH_SIDES, Trust.BOTH_SIDES)


def step(new, old, it=HALF, past=None, route="", told=None):
    trial = Trial("v2", "v1", 0, past or PreviousSteps())
    report(trial.new, {PAY: new} if new else {}, route=route, told=told)
    report(trial.old, {PAY: old} if old else {}, route=route)
    return measured(trial, it)


def decided(stats, waited_s=61):
    return decide(stats.canary, Observation(waited_s, 7, True, stats))


CASES = {
    "dead": (
        step(DEAD, WELL),
        BACK,
        f"method {PAY}: 10 of 10 calls failed with UNIMPLEMENTED, against 0 of 10",
    ),
    "denied": (step(DENIED, WELL), BACK, "10 of 10 calls got PERMISSION_DENIED"),
    "given up": (step(calls(10, unanswered=10, given_up=10), WELL), BACK, PAY),
    "short timeouts": (step(calls(10, unanswered=10), WELL, told=DEAD), BACK, "got no answer"),
    "a dead route": (step(calls(10, client_errors=10), WELL, route="orders/2"), BACK, "route orders/2: 10"),
    "a third fails": (step(calls(300, 100), calls(300, 3)), BACK, "100 of 300 calls failed"),
    "far slower": (step(calls(20, seconds=0.7), calls(30)), BACK, f"{PAY}: 20 of 20 calls took longer than"),
    "all slow, against few": (step(calls(10, seconds=0.7), calls(4)), BACK, PAY),
    "a slow start": (step(calls(40, slow=12), calls(300)), ON, "good"),
    "slower within a limit": (step(calls(20, seconds=0.7), calls(30), canary(max_p99_ms=900)), ON, "good"),
    "slower since it works": (step(calls(20, seconds=0.7), calls(30, 30)), ON, "good"),
    "a few more fail": (step(calls(3000, 120), calls(3000)), ON, "good"),
    "nine calls": (step(calls(9, 9), WELL), HOLD, f"perhaps worse: method {PAY}: 9 of 9"),
    "it always failed": (step(DEAD, DEAD), ON, "good"),
    "it often failed": (step(DEAD, calls(10, 5)), ON, "good"),
    "only the new version has it": (step(DEAD, None), ON, "good"),
    "callers see no failure": (step(DEAD, WELL, told=WELL), ON, "good"),
    "retries hide most": (step(calls(300, 100), calls(300, 10), told=calls(210, 10)), ON, "good"),
    "a sidecar refuses": (step(calls(10, refused=10), WELL), ON, "good"),
    "a fixed limit": (step(DEAD, WELL, canary(max_error_percent=1.0)), BACK, PAY),
    "rejections are expected": (step(DENIED, WELL, canary(max_4xx_percent=100)), ON, "good"),
    "not compared": (step(DEAD, WELL, canary(no_compare=True)), ON, "good"),
    "an outage of both": (step(DEAD, DEAD, past=step(None, calls(500)).accumulate()), ON, "good"),
}


@pytest.mark.parametrize(("stats", "act", "words"), CASES.values(), ids=CASES)
def test_decision_about_a_rare_operation(stats, act, words):
    decision = decided(stats)
    assert decision.act is act and words in decision.reason, decision


def test_ten_bad_calls_may_spread_over_several_steps():
    first = step(calls(2, 2), WELL)
    second = step(calls(4, 4), None, past=first.accumulate())
    third = step(calls(4, 4), None, FULL, second.accumulate())
    assert [decided(it, 600).act for it in (first, second, third)] == [ON, ON, BACK]


def test_next_leader_gets_the_baseline_of_the_rarest_methods():
    trial = Trial("v2", "v1", 0, PreviousSteps())
    report(trial.old, {f"a.B/M{it}": calls(100) for it in range(ITEMS_MAX)} | {PAY: WELL})
    stored = measured(trial).accumulate().stored_baseline
    assert len(stored) == ITEMS_MAX
    assert decided(step(DEAD, None, FULL, PreviousSteps.from_stored(stored))).act is BACK


@pytest.mark.parametrize(("old", "act"), [(WELL, BACK), (calls(10, waiting=10), ON)], ids=["hang", "poll"])
def test_long_polls_of_another_method_hide_no_hang(old, act):
    trial, polls = Trial("v2", "v1", 0, PreviousSteps()), {"a.B/Poll": calls(5, waiting=200)}
    for at in 61 - HUNG_S, 61:
        report(trial.new, polls | {PAY: calls(0, waiting=10)}, at)
        report(trial.old, polls | {PAY: old}, at)
    decision = decided(measured(trial))
    assert (decision.act, PAY in decision.reason) == (act, act is BACK)


def test_invented_names_hide_no_method_of_another_caller():
    trial = Trial("v2", "v1", 0, PreviousSteps())
    for it in range(2 * CALLER_OPERATIONS_MAX):
        trial.new.add_method(1, SEEN._replace(source="fuzzer", route=f"a.B/M{it}"), DEAD)
    report(trial.new, {PAY: DEAD})
    report(trial.old, {PAY: WELL})
    assert len(trial.new.operations.calls(1)) == CALLER_OPERATIONS_MAX + 1
    assert decided(measured(trial)).reason.startswith(f"method {PAY}")


def test_rejected_grpc_calls_of_a_whole_version_are_named_by_status():
    rejected = calls(50_000, client_errors=50_000, statuses=status_bit(5))
    assert "calls got NOT_FOUND (33.3%)" in decided(step(rejected, None)).reason
