"""The table by which the leader decides about one agent: every row of it."""

import pytest

from registry.liveness.limits import AgentTimeouts
from registry.liveness.verdicts import AgentStatus, CatalogStatus, Verdict, evaluate_agent

PATIENCE = AgentTimeouts(lost_after_s=4.0, gone_after_s=100.0)
ALL = tuple(CatalogStatus)


@pytest.mark.parametrize("listed", ALL)
@pytest.mark.parametrize("silent_s", [None, 0.0, 1e6])
def test_responsive_agent_is_marked_alive_unless_already_passing(
    listed: CatalogStatus, silent_s: float | None
) -> None:
    settled = listed is CatalogStatus.PASSING and silent_s is None
    found = evaluate_agent(AgentStatus(0, silent_s, listed, may_return=True), PATIENCE)
    assert found is (None if settled else Verdict.ALIVE)


@pytest.mark.parametrize("listed", ALL)
def test_briefly_unresponsive_agent_keeps_its_status(listed: CatalogStatus) -> None:
    for silent_s in (None, 1e6):
        assert evaluate_agent(AgentStatus(3.9, silent_s, listed, may_return=False), PATIENCE) is None


@pytest.mark.parametrize("listed", ALL)
def test_unresponsive_agent_is_marked_failed_only_once(listed: CatalogStatus) -> None:
    assert evaluate_agent(AgentStatus(4.0, None, listed, may_return=True), PATIENCE) is Verdict.SILENT
    again = evaluate_agent(AgentStatus(9.0, 5.0, listed, may_return=True), PATIENCE)
    assert again is (None if listed in (CatalogStatus.CRITICAL, CatalogStatus.ABSENT) else Verdict.SILENT)


def test_long_unresponsive_agent_is_reaped() -> None:
    def found(silent_s: float) -> Verdict | None:
        return evaluate_agent(AgentStatus(200.0, silent_s, CatalogStatus.CRITICAL, may_return=True), PATIENCE)

    assert (found(99.9), found(100.0)) == (None, Verdict.GONE)


def test_new_leader_does_not_reap_agent_based_only_on_stored_failure_time() -> None:
    """A new leader has heard nobody yet, whatever the log says of the time before."""
    assert evaluate_agent(AgentStatus(0.1, 1e6, CatalogStatus.CRITICAL, may_return=True), PATIENCE) is None


def test_agent_with_no_catalog_node_and_no_valid_certificate_is_reaped() -> None:
    assert (
        evaluate_agent(AgentStatus(9.0, 5.0, CatalogStatus.ABSENT, may_return=False), PATIENCE)
        is Verdict.GONE
    )
