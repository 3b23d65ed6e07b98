"""The judge of the table: a broken promise or missing evidence fails a cell."""

from dataclasses import replace
from fnmatch import fnmatchcase

import pytest

from tests.faults import report
from tests.faults.load import Answer
from tests.faults.promises import CELLS, EXCEPTIONS, Cell, Evidence, judge, misses

CELL = Cell("leader", "hung-disk")


def answers(*seconds, status=200):
    return [Answer(it, it, status) for it in seconds]


GOOD = Evidence(
    machine=("s1", "10.9.0.1"),
    lasted_s=12,
    met=1,
    calls={"web>orders": answers(1, 2)},
    requests={"writes at agent": answers(1, 11)},
    denied_s={"billing": 15.0},
    findings={"vm3": ["the disk of s1 hangs"]},
    elections=1,
    healed_s=2.0,
)


def test_cell_at_every_limit_passes():
    assert report.verdict(CELL, judge(CELL, GOOD)) == "ok"


@pytest.mark.parametrize(
    ("change", "missed"),
    [
        ({"met": 0}, "met"),
        ({"calls": {"web>orders": []}}, "calls web>orders"),
        ({"calls": {"web>orders": answers(1) + answers(2, status=0)}}, "calls web>orders"),
        ({"requests": {"writes at agent": []}}, "writes at agent"),
        ({"requests": {"writes at agent": answers(1, 11.1)}}, "writes at agent"),
        ({"requests": {"writes at agent": answers(4, 12.1)}}, "writes at agent"),
        ({"requests": {"writes at agent": answers(1, 6, 11, status=500)}}, "writes at agent"),
        ({"denied_s": {"billing": 15.1}}, "deny at billing"),
        ({"denied_s": {"billing": None}}, "deny at billing"),
        ({"checks_follow": False}, "checks"),
        ({"findings": {"vm3": ["the disk of s11 hangs", "the disk of s1 is full"]}}, "doctor"),
        ({"elections": None}, "elections"),
        ({"healed_s": None}, "healed"),
    ],
)
def test_broken_promise_or_missing_evidence_fails_the_cell(change, missed):
    measures = judge(CELL, replace(GOOD, **change))
    assert [it.name for it in misses(CELL, measures)] == [missed]
    assert "!" in report.table({CELL: measures}).splitlines()[1]


def test_exception_is_printed_and_covers_only_its_own_measures():
    cell = Cell("supervisor", "hung-disk")
    unused = replace(GOOD, met=0, findings={})
    assert report.verdict(cell, judge(cell, unused)) == "not used"
    assert "exception: a supervisor uses its disk only" in report.describe(cell, judge(cell, unused))
    assert report.verdict(cell, judge(cell, replace(unused, healed_s=None))) == "FAILED"


@pytest.mark.parametrize(("last_failure_s", "missed"), [(10, []), (11, ["avoided web>orders"])])
def test_callers_must_leave_a_frozen_sidecar(last_failure_s, missed):
    cell, calls = Cell("sidecar", "frozen"), {"web>orders": answers(1, last_failure_s, status=0)}
    seen = replace(GOOD, calls=calls, findings={"vm3": ["a sidecar on s1 is frozen"]})
    assert [it.name for it in misses(cell, judge(cell, seen))] == missed


def test_each_exception_names_a_cell():
    for pattern, _, _ in EXCEPTIONS:
        assert any(fnmatchcase(str(it), pattern) for it in CELLS), pattern
