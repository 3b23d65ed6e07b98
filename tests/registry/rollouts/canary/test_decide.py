"""Which step follows: tables of what is seen, and a sample of the simulation."""

from dataclasses import replace
from typing import Any

import pytest

from registry.config_entries.canary import PAUSED, RUNNING, CanaryStatus, ServiceCanary
from registry.measurements.gauges import STALL_S
from registry.measurements.sample import Trust
from registry.measurements.tally import Edge, Tally
from registry.rollouts.canary.decide import Action, Decision, Observation, decide
from registry.rollouts.canary.past import PreviousSteps
from registry.rollouts.canary.trial import Trial
from tests.registry.rollouts.canary.simulation import DEFAULTS, KINDS, OLD, RATES, cell, run, timed

TOLD = Edge(False, "web", "orders", reporter="web-1")
SEEN = Edge(True, "web", "orders", reporter="orders-1")
ON, LAST, HOLD, BACK, END = Action.ADVANCE, Action.FINISH, Action.HOLD, Action.ROLL_BACK, Action.END


def canary(step: int = 2, phase: str = RUNNING, **fields: Any) -> ServiceCanary:
    status = CanaryStatus(phase=phase, step=step, splitter_index=7)
    return replace(DEFAULTS, **({"steps": (1.0, 50.0, 100.0)} | fields), status=status)


def calls(ended: int, failed: int = 0, seconds: float = 0.02, slow: int = 0, **counts: int) -> Tally:
    """`slow` of them take 2 s."""
    tally = Tally(ended, failed)
    tally.fine = (ended - slow) * timed(seconds) + slow * timed(2)
    for name, count in counts.items():
        setattr(tally, name, count)
    return tally


def observed(
    it: ServiceCanary,
    new: Tally,
    old: Tally | None = None,
    at: float = 61,
    *,
    own: Tally | None = None,
    began: float = 0,
    past: PreviousSteps | None = None,
    **changed: Any,
) -> Observation:
    """`own` is what the new version reports, if that differs. The leader has measured since `began`."""
    trial = Trial("v2", "v1", began, past or PreviousSteps())
    for edge, tally in ((TOLD, new), (SEEN, own or new)):
        trial.new.add(at, edge, tally)
        trial.old.add(at, edge, old or Tally())
    measured = trial.measure(it, at, Trust.BOTH_SIDES, Trust.BOTH_SIDES)
    return replace(Observation(at, 7, True, measured), **changed)


def case(it: ServiceCanary, *arguments: Any, **named: Any) -> Any:
    return lambda: decide(it, observed(it, *arguments, **named))


HALF, FIRST, FULL, FINE = canary(), canary(1), canary(3), calls(1000)
SMALL = canary(min_requests=20, patience_ms=600_000)
LIMITED = canary(max_error_percent=1.0, max_p99_ms=300)
POLLED = PreviousSteps.from_stored(
    observed(HALF, FINE, calls(1000, waiting=20)).step.accumulate().stored_baseline
)
REDIRECTING = PreviousSteps.from_stored(
    observed(HALF, FINE, calls(1000, redirected=1000)).step.accumulate().stored_baseline
)
SUSPECTED = observed(HALF, calls(297, 10), calls(893, 6)).step.accumulate()
TABLE: dict[str, tuple[Any, Action, str]] = {
    "alike": (case(HALF, calls(1000, 30), calls(1000, 28)), ON, "good: 1000 calls, 3.00% failed"),
    "the last step": (case(FULL, FINE, past=POLLED), LAST, "good: 1000 calls"),
    "before the end": (case(HALF, FINE, FINE, 30), HOLD, "no worse so far, 30s of 1m0s"),
    "more failures": (case(HALF, calls(1000, 100), FINE, 5), BACK, "(10.0%), against 0.0% for the old"),
    "perhaps more": (case(HALF, calls(200, 8), calls(200, 1)), HOLD, "perhaps worse: 8 of 200 calls failed"),
    "perhaps, to the end": (case(HALF, calls(2000, 40), calls(2000, 20), 600), ON, "good"),
    "perhaps, in all steps": (case(HALF, calls(103, 3), calls(130, 2), past=SUSPECTED), HOLD, "13 of 400"),
    "likely, to the end": (case(HALF, calls(2000, 70), calls(2000, 20), 600), BACK, "did not pass"),
    "far worse than few calls": (case(SMALL, calls(35, 9), calls(35), 600), BACK, "9 of 35 calls failed"),
    "far more 404 than few calls": (
        case(SMALL, calls(35, client_errors=9), calls(20), 600),
        BACK,
        "9 of 35 calls got a 4xx answer",
    ),
    "as bad as few calls": (case(SMALL, calls(35, 9), calls(35, 6), 600), ON, "good: 35 calls"),
    "slightly worse than few calls": (case(HALF, calls(1200, 18), calls(100), 600), ON, "good: 1200 calls"),
    "too few more to matter": (case(HALF, calls(10**6, 4000), calls(10**6)), ON, "good"),
    "given up": (
        case(HALF, calls(200, unanswered=100, given_up=100), FINE, 5),
        BACK,
        "100 of 200 calls failed",
    ),
    "short timeouts": (case(LIMITED, calls(400, unanswered=200), FINE), BACK, "were cancelled unanswered"),
    "both hedged": (case(HALF, calls(400, unanswered=200), calls(400, unanswered=190)), ON, "200 more"),
    "404": (case(HALF, calls(50, client_errors=50), FINE, 5), BACK, "got a 4xx answer"),
    "404 at 100 %": (case(FULL, calls(50, client_errors=50), past=POLLED), BACK, "got a 4xx answer"),
    "redirects": (case(HALF, calls(50, redirected=50), FINE, 5), BACK, "50 of 50 calls were redirected"),
    "redirects at 100 %": (case(FULL, calls(50, redirected=50), past=POLLED), BACK, "were redirected"),
    "more 304": (case(HALF, calls(1000, redirected=400), FINE), ON, "good"),
    "both redirect": (case(FULL, calls(1000, redirected=1000), past=REDIRECTING), LAST, "good"),
    "the old version fails": (
        case(HALF, FINE, calls(100, 90), 10),
        HOLD,
        "90 of the last 100 calls to the old",
    ),
    "404 allowed": (case(canary(max_4xx_percent=60), calls(200, client_errors=100), FINE), ON, "good"),
    "slower": (case(HALF, calls(100, seconds=0.06), FINE, 5), BACK, "100 of 100 calls took longer than"),
    "a slow tail": (case(HALF, calls(1000, slow=80), FINE), BACK, "80 of 1,000 calls took longer than"),
    "a little slower": (case(HALF, calls(10**5, 0, 0.0006), calls(10**5, 0, 0.0003)), ON, "good"),
    "not compared": (case(canary(no_compare=True), calls(200, 0, 0.5, client_errors=200), FINE), ON, "good"),
    "nothing to compare": (case(HALF, calls(1000, 11)), BACK, "(1.10%), but the limit is 1 %"),
    "it says so": (case(HALF, FINE), ON, "the old version had no calls to compare with"),
    "as dead as the old": (case(HALF, calls(500, 500), calls(500, 500)), HOLD, "0 of 100 calls"),
    "just within the limits": (case(LIMITED, calls(1000, 10, 0.26, slow=10), FINE), ON, "good"),
    "half of all calls fail": (case(HALF, calls(1000, 500), FINE, 30, own=FINE), HOLD, "500 of 1,000 calls"),
    "one failure more": (case(LIMITED, calls(1000, 11), calls(1000, 50)), BACK, "but the limit is 1 %"),
    "one more, before the end": (case(LIMITED, calls(1000, 11), FINE, 30), HOLD, "no worse so far"),
    "ten failures": (case(LIMITED, calls(10, 10), FINE, 2), BACK, "10 of 10 calls failed"),
    "nine may be chance": (case(LIMITED, calls(9, 9), FINE, 2), HOLD, "perhaps worse: 9 of 9 calls"),
    "none is allowed": (case(canary(max_error_percent=0.0), calls(101, 1), FINE), BACK, "1 of 101 calls"),
    "over the p99": (case(LIMITED, calls(100, seconds=0.34), FINE), BACK, "took longer than 300ms"),
    "one call hangs": (case(HALF, calls(1000, waiting=1), FINE), HOLD, "calls wait unanswered: 1 now"),
    "calls stay hung": (case(HALF, calls(1000, waiting=9), FINE, 600), BACK, "unanswered: 9 now"),
    "long polls": (case(HALF, calls(1000, waiting=25), calls(1000, waiting=20)), ON, "good"),
    "long polls at 100 %": (case(FULL, calls(1000, waiting=45), past=POLLED), LAST, "good"),
    "far more than polls": (case(FULL, calls(1000, waiting=400), past=POLLED), HOLD, "400 now, 40 for"),
    "answers never end": (case(HALF, calls(1000, open=30), FINE, 600), BACK, "calls stay open: 30 now"),
    "they begin to pile up": (case(HALF, calls(200, open=30), FINE, 9), HOLD, "calls stay open: 30 now"),
    "a few streams": (case(HALF, calls(1000, open=5), FINE), ON, "good"),
    "streams like the old": (case(HALF, calls(1000, open=30), calls(1000, open=25)), ON, "good"),
    "streams at 100 %": (case(FULL, calls(1000, open=45), past=POLLED), LAST, "good"),
    "streams, not compared": (case(canary(no_compare=True), calls(1000, open=30), FINE), ON, "good"),
    "slow but allowed": (case(canary(max_p99_ms=5000), calls(600, 0, 2, waiting=10), FINE), ON, "good"),
    "retries hide failures": (
        case(HALF, FINE, FINE, own=calls(1300, 300)),
        HOLD,
        "in doubt, as only callers",
    ),
    "a caller alone": (case(HALF, calls(1000, 300), FINE, own=FINE), HOLD, "in doubt, as only callers"),
    "in doubt for too long": (case(LIMITED, calls(1000, 300), FINE, 600, own=FINE), BACK, "did not pass"),
    "a fail-over hides it": (
        case(HALF, FINE, FINE, own=calls(300)),
        HOLD,
        "700 of 1,000 calls did not reach it",
    ),
    "borne out by nobody": (case(HALF, FINE, FINE, own=calls(9)), HOLD, "991 of 1,000 calls did not"),
    "it has died": (case(HALF, FINE, FINE, has_instances=False), HOLD, "v2 has no healthy instance"),
    "calls wait for the dead": (
        case(HALF, calls(50, waiting=3), FINE, 5, has_instances=False),
        BACK,
        "v2 has no healthy instance, and 3 calls",
    ),
    "too small a step": (case(canary(1), calls(5), calls(480)), ON, "1 % of 8 calls a second is too little"),
    "not before 100 %": (case(canary(1, steps=(1, 100)), calls(50), calls(4800), 601), HOLD, "about 20m"),
    "patience of one's own": (
        case(canary(patience_ms=150_000), calls(9), calls(9), 151),
        BACK,
        "within 2m31s",
    ),
    "patience is two intervals": (case(canary(patience_ms=1), calls(99), calls(99), 119), HOLD, "99 of 100"),
    "no calls": (case(FIRST, Tally(), at=599), HOLD, "0 of 100 calls"),
    "no calls for too long": (case(FIRST, Tally(), at=600), BACK, "did not pass within 10m0s"),
    "a new leader": (case(HALF, FINE, FINE, 700, began=690), HOLD, "no worse so far, 10s of 1m0s"),
    "leaders that come and go": (case(HALF, FINE, FINE, 6000, began=5995), BACK, "did not pass"),
    "a clock that is ahead": (case(HALF, FINE, FINE, waited_s=10), HOLD, "10s of 1m0s"),
    "edited": (case(HALF, FINE, splitter_index=9), END, "changed at index 9 by somebody else"),
    "deleted while paused": (case(canary(phase=PAUSED), FINE, splitter_index=0), END, "deleted by somebody"),
    "paused": (case(canary(phase=PAUSED), FINE, FINE, at=10**6), HOLD, "paused"),
    "paused without calls": (case(canary(phase=PAUSED), Tally(), at=10**6), HOLD, "paused"),
    "fails while paused": (case(canary(phase=PAUSED), calls(500, 500), FINE), BACK, "500 of 500"),
    "the beginning": (case(canary(0), Tally(), at=0), ON, "begins"),
    "all at once": (case(canary(0, steps=(100,)), Tally(), calls(9), 9), HOLD, "measuring the old version"),
    "nobody comes": (case(canary(0), Tally(), at=600, has_instances=False), BACK, "no healthy instance"),
}


@pytest.mark.parametrize("what", TABLE)
def test_each_canary_observation_yields_expected_decision(what: str) -> None:
    decided, act, said = TABLE[what]
    decision: Decision = decided()
    assert decision.act is act, decision
    assert said in decision.reason


def test_recent_failures_are_not_diluted_by_long_healthy_step() -> None:
    it, trial = canary(interval_ms=3_600_000), Trial("v2", "v1", 0, PreviousSteps())
    for second in range(1, 103):
        for edge in (TOLD, SEEN):
            trial.new.add(second, edge, calls(10**6) if second == 1 else calls(100, 100 * (second > 100)))
            trial.old.add(second, edge, calls(100))
        measured = trial.measure(it, second, Trust.BOTH_SIDES, Trust.BOTH_SIDES)
    assert decide(it, Observation(102, 7, True, measured)).reason.startswith("200 of 2,700 calls failed")


def followed(it: ServiceCanary, told: Any, own: Any, old: Tally) -> tuple[int, Decision]:
    """The first move, and its second. `told` and `own` give each second's reports about the new version."""
    trial = Trial("v2", "v1", 0, PreviousSteps())
    for second in range(1, 10_000):
        for edge, tally in ((TOLD, told(second)), (SEEN, own(second))):
            trial.new.add(second, edge, tally)
            trial.old.add(second, edge, old)
        measured = trial.measure(it, second, Trust.BOTH_SIDES, Trust.BOTH_SIDES)
        if (decision := decide(it, Observation(second, 7, True, measured))).act is not HOLD:
            break
    return second, decision


@pytest.mark.parametrize(
    ("answered", "old_waiting", "end"),
    [(0, 0, (1 + STALL_S, BACK)), (10, 0, (600, BACK)), (10, 20, (60, ON))],
    ids=["stalled", "some calls hang", "watches without headers"],
)
def test_hung_calls_roll_back_canary_unless_old_version_hangs_too(
    answered: int, old_waiting: int, end: tuple[int, Action]
) -> None:
    def new(_: int) -> Tally:
        return calls(answered, waiting=20)

    second, decision = followed(HALF, new, new, calls(10, waiting=old_waiting))
    assert (second, decision.act) == end, decision


def test_canary_rolls_back_when_calls_stop_reaching_it_late_in_step() -> None:
    it = canary(interval_ms=1_000_000, patience_ms=1)
    _, decision = followed(it, lambda _: calls(10), lambda second: calls(10 * (second < 990)), calls(10))
    assert (decision.act, "did not reach it" in decision.reason) == (BACK, True)


def test_late_reports_from_canary_instance_delay_step_without_rollback() -> None:
    it = canary(interval_ms=10_000, min_requests=30)
    _, decision = followed(it, lambda _: calls(3), lambda second: calls(3 * (second > 9)), calls(3))
    assert decision.act is ON, decision


@pytest.mark.parametrize(("own", "told", "act"), [((5, 5), 5, HOLD), ((50, 5), 5, ON), ((5, 5), 0, ON)])
def test_ejected_instance_holds_canary_only_if_callers_saw_failures(own, told: int, act: Action) -> None:
    trial = Trial("v2", "v1", 0, PreviousSteps())
    trial.new.add(61, TOLD, calls(2000 + own[0], told))
    trial.new.add(61, SEEN, calls(2000))
    trial.new.add(61, SEEN._replace(reporter="orders-2"), calls(*own))
    for edge in (TOLD, SEEN):
        trial.old.add(61, edge, calls(2000))
    decision = decide(HALF, Observation(61, 7, True, trial.measure(HALF, 61, *[Trust.BOTH_SIDES] * 2)))
    assert (decision.act, "one instance failed 5 of its 5" in decision.reason) == (act, act is HOLD)


@pytest.mark.parametrize(("at", "act", "words"), [(30, HOLD, "in doubt"), (61, ON, "not judged")])
def test_failures_of_one_among_several_callers_are_shown_but_block_nothing(at, act, words) -> None:
    trial = Trial("v2", "v1", 0, PreviousSteps())
    trial.new.add(at, TOLD._replace(reporter="web-2"), calls(1000, 1000))
    for edge in (TOLD, SEEN):
        trial.new.add(at, edge, FINE)
        trial.old.add(at, edge, FINE)
    decision = decide(HALF, Observation(at, 7, True, trial.measure(HALF, at, *[Trust.BOTH_SIDES] * 2)))
    assert decision.act is act and words in decision.reason and "1,000 of 2,000" in decision.reason


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(name, marks=pytest.mark.system if it.pay_errors is None else pytest.mark.long)
        for name, it in KINDS.items()
    ],
)
def test_sampled_simulations_reach_correct_decisions(kind: str) -> None:
    assert [cell(kind, rate, range(4))[0] for rate in RATES] == [[], [], []]


@pytest.mark.parametrize("steps", [DEFAULTS.steps, (1, 100)])
def test_a_healthy_version_at_8_calls_a_second_is_promoted(steps: tuple[float, ...]) -> None:
    assert run(OLD, 8, 0, replace(DEFAULTS, steps=steps))[0]


def test_one_late_report_at_the_timeout_causes_no_rollback() -> None:
    trial = Trial("v2", "v1", 0, PreviousSteps())
    for edge in (TOLD, SEEN):
        trial.new.add(1, edge, FINE)
    trial.measure(HALF, 580, Trust.BOTH_SIDES, Trust.BOTH_SIDES)
    trial.new.add(600, TOLD, calls(2))
    assert (
        decide(HALF, Observation(600, 7, True, trial.measure(HALF, 600, *[Trust.BOTH_SIDES] * 2))).act is ON
    )
