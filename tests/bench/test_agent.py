"""The bench of an agent, tiny."""

import pytest

from bench import agent, agent_sides
from tests.support.processes import children


@pytest.mark.long
def test_bench_runs_without_consul_and_leaks_no_process(monkeypatch: pytest.MonkeyPatch) -> None:
    tiny = {
        "REQUESTS": 8,
        "REGISTRATIONS": 2,
        "SERVICES": 3,
        "INSTANCES": 2,
        "QUIET_S": 0.02,
        "QUIET_SHARE": 1,
    }
    for name, value in tiny.items():
        monkeypatch.setattr(agent, name, value)
    before = children()
    found = agent.measure(1, None, lambda _: None)
    assert children() == before
    assert all(sides["weft"][0] > 0 for sides in found.values())
    assert "Consul" not in agent.markdown(found)


def test_report_computes_weft_to_consul_ratio_per_round() -> None:
    found = {case: {"weft": [100, 300, 1200], "consul": [100, 100, 600]} for case in agent._cases()}
    assert "| KV get | 300 | 100 | 2.00× (1.00–3.00) |" in agent.markdown(found)
    for case in found.values():
        case |= {"before": [400], "before_p99_ms": [9], "weft_p99_ms": [5, 6, 8], "consul_p99_ms": [4]}
    assert "| KV get | 400 | 300 | 100 | 2.00× (1.00–3.00) | 9.0 / 6.0 / 4.0 |" in agent.markdown(found)


def test_consul_shim_is_not_mistaken_for_real_consul(tmp_path) -> None:
    program = tmp_path / "consul"
    for said, version in (("Consul v1.7.3", "Consul 1.7.3"), ("Consul v1.20.0 (Weft 0.2.0)", "")):
        program.write_text(f"#!/bin/sh\necho '{said}'\n")
        program.chmod(0o700)
        assert agent_sides.consul_version(str(program)) == version
