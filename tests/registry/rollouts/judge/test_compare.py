"""The one judge: the verdicts that docs/design/judge.md states, and how often chance misleads it."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.measurements.calls import FAILED, HUNG, MISSING, WAITING, Calls, Share
from registry.measurements.sample import Sample, Witness
from registry.rollouts.judge.chance import CERTAIN, surprise_of_share, surprise_of_shares
from registry.rollouts.judge.compare import Result, Standard, judge, usual_calls
from weft.protocol.findings import Doubt

BETTER, SAME, WORSE, NOT_KNOWN = Result
FLAWLESS = Calls(1000)
LIMITED = Standard((FAILED._replace(limit=0.01),))
LATENCY = Standard(quantiles=(0.5,))


def taking(seconds):
    return FLAWLESS.with_quantiles({1: seconds})


CASES = {
    "alike": (Calls(1000, 30), Calls(1000, 28), Standard(), SAME, None),
    "fewer failures": (Calls(1000, 10), Calls(1000, 100), Standard(), BETTER, None),
    "more failures": (Calls(1000, 100), FLAWLESS, Standard(), WORSE, Doubt.NONE),
    "more 4xx": (Calls(1000, rejected=100), FLAWLESS, Standard(), WORSE, Doubt.NONE),
    "within the margin": (Calls(10**6, 4000), Calls(10**6), Standard(), SAME, None),
    "28 % become 43 %": (Calls(3000, 1290), Calls(1000, 280), Standard(), WORSE, Doubt.NONE),
    "likely more": (Calls(200, 14), Calls(200), Standard(), NOT_KNOWN, Doubt.CHANCE),
    "two prove nothing": (Calls(2, 2), FLAWLESS, Standard(), NOT_KNOWN, Doubt.CHANCE),
    "ten without a success": (Calls(10, 10), Calls(1), Standard(), WORSE, Doubt.NONE),
    "it never worked": (Calls(50, 50), Calls(50, 50), Standard(), SAME, None),
    "far worse than few calls": (Calls(300, 45), Calls(20), Standard(), NOT_KNOWN, Doubt.FEW_CALLS),
    "too few new calls": (Calls(19), FLAWLESS, Standard(), NOT_KNOWN, None),
    "too few old calls": (FLAWLESS, Calls(19), Standard(), NOT_KNOWN, None),
    "a cold start": (Calls(6, 6), Calls(1000, 5), Standard(warm_up=100), NOT_KNOWN, Doubt.CHANCE),
    "a slow start": (
        Calls(10).with_quantiles({1: 0.5}),
        taking(0.02),
        LATENCY._replace(warm_up=100),
        NOT_KNOWN,
        None,
    ),
    "dead from the start": (
        Calls(10, rejected=10),
        Calls(200, rejected=2),
        Standard(warm_up=100),
        WORSE,
        Doubt.NONE,
    ),
    "over a limit so far": (Calls(1000, 11), FLAWLESS, LIMITED, SAME, None),
    "over a limit at the end": (
        Calls(1000, 11),
        FLAWLESS,
        LIMITED._replace(is_final=True),
        WORSE,
        Doubt.NONE,
    ),
    "a little slower": (taking(0.025), taking(0.02), LATENCY, SAME, None),
    "slower": (taking(0.04), taking(0.02), LATENCY, WORSE, Doubt.NONE),
    "hung calls": (Calls(hung=5), FLAWLESS, Standard((HUNG,)), WORSE, Doubt.NONE),
    "long polls": (Calls(50, hung=25), FLAWLESS, Standard((HUNG._replace(usual=20),)), SAME, None),
    "waiting calls": (Calls(waiting=50), FLAWLESS, Standard((WAITING,)), NOT_KNOWN, Doubt.CHANCE),
    "fewer successes": (Calls(500), FLAWLESS, Standard((MISSING,)), NOT_KNOWN, Doubt.TRAFFIC),
    "a tenth fewer successes": (Calls(900), FLAWLESS, Standard((MISSING,)), SAME, None),
}


@pytest.mark.parametrize(("new", "old", "standard", "result", "doubt"), CASES.values(), ids=CASES)
def test_verdict_on_two_samples(new, old, standard, result, doubt):
    verdict = judge(Sample.of(new, 60), Sample.of(old, 60), standard)
    assert verdict.result is result
    assert next((finding.doubt for finding in verdict.findings), None) == doubt


def test_one_witness_proves_nothing():
    reports = {Witness(False, "web", "web-1"): Calls(100, 50), Witness(True, "web", "orders-1"): Calls(100)}
    verdict = judge(Sample(reports), Sample.of(FLAWLESS), Standard())
    assert verdict.result is NOT_KNOWN
    assert verdict.findings[0][:6] == ("failed", 50, 100, 0, 1000, Doubt.ONE_SIDE)


@pytest.mark.parametrize(
    ("latest", "usual"), [(Calls(2, 2), Calls(1002, 12)), (Calls(50, 40), Calls(50, 40))]
)
def test_outage_that_has_just_begun_is_what_new_calls_are_compared_with(latest, usual):
    assert usual_calls(Calls(1000, 10), latest) == usual


any_calls = st.builds(Calls, *[st.sampled_from((0, 1, 20, 2**62))] * len(Calls._fields))
any_sample = st.dictionaries(
    st.builds(Witness, st.booleans(), st.just("web"), st.sampled_from("ab")), any_calls
)


@given(any_sample, any_sample)
def test_absurd_reports_get_a_verdict(new, old):
    standard = Standard((FAILED, *LIMITED.measures, HUNG, MISSING), (0.5,), is_final=True)
    assert judge(Sample(new, span_s=1), Sample(old, span_s=1), standard).result in Result


def probability(bad, calls, share):
    return math.comb(calls, bad) * share**bad * (1 - share) ** (calls - bad)


@given(st.integers(1, 300), st.floats(0.001, 0.9))
def test_chance_rarely_proves_a_share_to_be_over_its_limit(calls, limit):
    proofs = (bad for bad in range(calls + 1) if surprise_of_share(Share(bad, calls), limit) > CERTAIN)
    assert sum(probability(bad, calls, limit) for bad in proofs) <= 1e-6


@pytest.mark.parametrize("share", [0.01, 0.1, 0.5, 0.9])
@pytest.mark.parametrize(("calls", "old_calls"), [(10, 20), (10, 200), (200, 10), (60, 60)])
def test_chance_rarely_proves_equal_shares_to_differ(share, calls, old_calls):
    wrong = sum(
        probability(bad, calls, share) * probability(old_bad, old_calls, share)
        for bad in range(calls + 1)
        for old_bad in range(old_calls + 1)
        if surprise_of_shares(bad, calls, Share(old_bad, old_calls)) > CERTAIN
    )
    assert wrong <= 1e-6
