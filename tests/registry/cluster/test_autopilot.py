"""Which servers are well, and which dead ones go."""

from dataclasses import replace

import pytest

from registry.catalog.tables.autopilot import AutopilotConfig
from registry.cluster.autopilot import DEAD_AFTER_S, health_report, removable_servers
from registry.cluster.servers import Server
from registry.replica.membership import MemberStatus

RULES = AutopilotConfig()
LAST_INDEX = 1000


def server(name, silent_s=0.0, *, voter=True, leader=False, match_index=LAST_INDEX):
    return Server(MemberStatus(name, f"{name}:8300", voter, leader, match_index, silent_s))


LEADER = server("leader", leader=True)
DEAD_S = DEAD_AFTER_S + 1


@pytest.mark.parametrize(
    ("others", "gone"),
    [
        ((server("a"), server("b")), ()),
        ((server("a"), server("b", DEAD_S)), ()),  # three do not become two by themselves
        ((server("a"), server("b"), server("c", DEAD_S)), ("c",)),  # another has taken its place
        ((server("a"), server("b"), server("c", DEAD_AFTER_S - 1)), ()),
        ((server("a"), server("b"), server("c"), server("d", DEAD_S)), ("d",)),
        ((server("a"), server("b"), server("c", DEAD_S), server("d", DEAD_S + 1)), ("d", "c")),
        ((server("a"), server("b", DEAD_S), server("c", DEAD_S), server("d", DEAD_S)), ()),  # no majority
        ((server("a"), server("b"), server("n", DEAD_S, voter=False)), ("n",)),
        ((server("a"), server("b", DEAD_S), server("n", voter=False)), ("b",)),  # n may wait for b's name
        ((server("a"), server("b", DEAD_S), server("n", 2.0, voter=False)), ()),  # n has exited
        ((server("a"), server("b", DEAD_S), server("n", voter=False, match_index=1)), ()),  # n is behind
    ],
)
def test_dead_servers_are_removed_only_if_quorum_remains(
    others: tuple[Server, ...], gone: tuple[str, ...]
) -> None:
    assert removable_servers((LEADER, *others), RULES) == gone


def test_removal_honors_min_quorum_and_cleanup_setting() -> None:
    found = (LEADER, server("a"), server("b", DEAD_S))
    assert removable_servers(found, replace(RULES, min_quorum=0)) == ("b",)
    four = (*found, server("c"))
    assert removable_servers(four, replace(RULES, cleanup_dead_servers=False)) == ()
    assert removable_servers(four, replace(RULES, min_quorum=4)) == ()


def test_the_leader_never_removes_itself() -> None:
    found = (server("leader", DEAD_S, leader=True), server("a"), server("b"), server("c"))
    assert removable_servers(found, RULES) == ()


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
