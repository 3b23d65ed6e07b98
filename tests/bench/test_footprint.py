"""The bench of an idle machine, tiny."""

import pytest

from bench import footprint
from tests.support.processes import children


@pytest.mark.system
def test_footprint_bench_counts_each_process_once_and_leaks_none(monkeypatch):
    for name, value in {"COUNTS": (1, 2), "SETTLE_S": 0, "IDLE_S": 1}.items():
        monkeypatch.setattr(footprint, name, value)
    before = children()
    found = footprint.measure(None, lambda _: None)
    assert children() == before
    assert [it["processes"] for it in found.values()] == [1, 4, 4, 6]
    alone, _, one, _ = found.values()
    assert 50 < alone["mb"] < one["mb"] and alone["wakeups"] > 0
    assert "| with 2 services of `weft enable` | 6 |" in footprint.markdown(found)
