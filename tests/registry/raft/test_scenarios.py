"""The golden transcripts in tests/scenarios/raft; see tests/registry/raft/raft_scenario.py."""

from pathlib import Path

import pytest

from tests.registry.raft.raft_scenario import check, play
from tests.support.sources import PROJECT

SCENARIOS = sorted((PROJECT / "tests" / "scenarios" / "raft").glob("*.txt"))


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario_matches_golden_transcript(path: Path, request: pytest.FixtureRequest) -> None:
    check(path, rewrite=bool(request.config.getoption("--rewrite")))


def test_every_transcript_starts_with_explanatory_comment() -> None:
    assert len(SCENARIOS) >= 10
    for path in SCENARIOS:
        assert path.read_text().startswith("# "), f"{path.name}: say in the first lines why it exists"


def test_wrong_transcript_is_detected() -> None:
    wrong = "# nothing\n> cluster abc\nok\n\n> status\na leader t7\n"
    assert play(wrong) != wrong
