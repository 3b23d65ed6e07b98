import pytest

from registry.rollouts.judge.sentences import describe, describe_all
from registry.rollouts.watch.evaluator import OUTCOMES
from weft.protocol.findings import Doubt, Kind, RolloutFinding


@pytest.mark.parametrize("kind", Kind)
def test_each_kind_of_finding_has_a_sentence(kind):
    assert " " in describe(RolloutFinding(kind.value))


def test_each_doubt_has_its_own_words_and_an_outcome():
    sentences = {describe_all([RolloutFinding(Kind.FAILED, 3, 3, doubt=it)], is_undone=False) for it in Doubt}
    assert len(sentences) == len(Doubt) and list(OUTCOMES) == list(Doubt)


def test_findings_with_the_same_doubt_state_it_once():
    findings = [RolloutFinding(Kind.FAILED, 4, 4, 0, 9, Doubt.FEW_CALLS, f"path /{it}") for it in "ab"]
    assert describe_all(findings, is_undone=False) == (
        "path /a: 4 of 4 calls failed, against 0 of 9 before; "
        "path /b: 4 of 4 calls failed, against 0 of 9 before, but too few calls were counted to be sure"
    )
