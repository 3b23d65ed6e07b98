"""The bench of an idle machine, tiny."""

import pytest

from bench import footprint
from tests.support.processes import children


@pytest.mark.system
def test_footprint_bench_counts_each_process_once_and_leaks_none(monkeypatch):
    for name, value in {"SERVICES": 1, "SETTLE_S": 0, "IDLE_S": 1}.items():
        monkeypatch.setattr(footprint, name, value)
    before = children()
    found = footprint.measure(1, None, lambda _: None)
    assert children() == before
    assert [it["processes"] for it in found.values()] == [1, 1, 1, 1, 4, 1]
    assert found["tethers"]["pss_mb"] < 2 < found["runners"]["pss_mb"]
    assert found["agent"]["wakeups"] > 0 == found["tethers"]["wakeups"]
    assert "| agent and services | 4 |" in footprint.markdown(found)
