"""The replay of a mesh's reports, at a small size with the report period of a large one."""

import pytest

from bench.replay import replay
from bench.reporting_mesh import plan
from registry.measurements import report_interval


@pytest.mark.parametrize("servers", [1, 3])
async def test_leader_keeps_a_whole_minute_in_rows_that_grow_with_the_edges(monkeypatch, servers):
    monkeypatch.setattr(report_interval, "REPORTS_PER_S", 1)
    mesh = plan(services=6, edges=5)
    few = await replay(mesh, 2, servers)
    many = await replay(mesh, 8, servers)
    for result in few, many:
        assert (result.span_s, result.calls, result.is_complete) == (60, 1, True)
    assert many.edge_rows <= few.edge_rows * 1.2
