"""Which servers are well."""

import pytest

from registry.catalog.tables.autopilot import AutopilotConfig
from registry.cluster.autopilot import health_report
from registry.cluster.servers import Server
from registry.replica.port import MemberStatus

RULES = AutopilotConfig()
LAST_INDEX = 1000


def server(name, silent_s=0.0, *, voter=True, leader=False, match_index=LAST_INDEX):
    return Server(MemberStatus(name, f"{name}:8300", voter, leader, match_index, silent_s))


LEADER = server("leader", leader=True)


@pytest.mark.parametrize(
    ("others", "healthy", "tolerance"),
    [
        ((server("a"), server("b")), True, 1),
        ((server("a"), server("b", 1.0)), False, 0),
        ((server("a", 1.0), server("b", 1.0)), False, 0),
        ((server("a"), server("b"), server("c"), server("d")), True, 2),
        ((server("a"), server("b", voter=False)), True, 0),
        ((), True, 0),
    ],
)
def test_health_report_computes_failure_tolerance(
    others: tuple[Server, ...], healthy: bool, tolerance: int
) -> None:
    found = health_report((LEADER, *others), RULES, last_index=LAST_INDEX)
    assert (found.healthy, found.failure_tolerance) == (healthy, tolerance)


def test_lagging_server_is_unhealthy() -> None:
    found = health_report((LEADER, server("a")), RULES, last_index=LAST_INDEX + RULES.max_trailing_logs + 1)
    assert not found.healthy
