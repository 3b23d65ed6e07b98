"""Anti-entropy as a function: whatever both sides hold, the steps make the servers' side the agent's."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from registry.agent.sync.plan import (
    Deregister,
    NodeState,
    Register,
    RegisterNode,
    apply_steps,
    deregister_conflicts,
    plan,
)
from weft.answers import Json

ALIVE = "serfHealth"
NOT_OURS = frozenset((ALIVE,))
NODE: Json = {"ID": "1", "Address": "10.0.0.1", "Datacenter": "dc1", "TaggedAddresses": {}, "Meta": {}}


def service(name: str, **more: Any) -> Json:
    return {"ID": name, "Service": name, "Tags": [], "Port": 80, "CreateIndex": 1, "ModifyIndex": 2, **more}


def check(name: str, owner: str = "", status: str = "passing") -> Json:
    return {
        "CheckID": name,
        "Name": name,
        "ServiceID": owner,
        "Status": status,
        "Output": "",
        "ModifyIndex": 9,
    }


def holding(*rows: Json, node: Json | None = NODE) -> NodeState:
    return NodeState(
        node,
        {row["ID"]: row for row in rows if "Service" in row},
        {row["CheckID"]: row for row in rows if "CheckID" in row},
    )


def settled(local: NodeState, remote: NodeState) -> NodeState:
    for step in plan(local, remote, NOT_OURS):
        remote = apply_steps(remote, step)
    return remote


def test_plan_is_empty_when_in_sync() -> None:
    rows = (service("web"), check("c", "web"))
    known = tuple({**row, "ModifyIndex": 77, "Novel": "of a newer server"} for row in rows)
    assert plan(holding(*rows), holding(*known), NOT_OURS) == []


def test_server_assigned_virtual_address_causes_no_sync() -> None:
    given = {"consul-virtual": {"Address": "240.0.0.1", "Port": 80}}
    assert plan(holding(service("web")), holding(service("web", TaggedAddresses=given)), NOT_OURS) == []
    lan = {"lan": {"Address": "10.0.0.1", "Port": 80}}
    both = holding(service("web", TaggedAddresses=given | lan))
    assert plan(holding(service("web", TaggedAddresses=lan)), both, NOT_OURS) == []
    assert plan(holding(service("web")), both, NOT_OURS) != []


def test_missing_node_is_registered_before_services_and_checks() -> None:
    local = holding(service("web"), check("c", "web"), check("disk"))
    first, *rest = plan(local, NodeState(None), NOT_OURS)
    assert first == RegisterNode(NODE)
    assert rest == [
        Register("", None, (local.checks["disk"],)),
        Register("web", local.services["web"], (local.checks["c"],)),
    ]


def test_check_status_change_syncs_without_resending_service() -> None:
    local = holding(service("web"), check("c", "web", "critical"))
    steps = plan(local, holding(service("web"), check("c", "web")), NOT_OURS)
    assert steps == [Register("web", None, (local.checks["c"],))]


def test_catalog_only_entries_are_deregistered_once() -> None:
    remote = holding(service("ghost"), check("of-ghost", "ghost"), check("stray"), check(ALIVE))
    steps = plan(holding(), remote, NOT_OURS)
    assert steps == [Deregister(service_id="ghost"), Deregister(check_id="stray")]


def test_sync_leaves_node_liveness_check_alone() -> None:
    remote = holding(check(ALIVE, status="critical"))
    assert plan(holding(), remote, NOT_OURS) == []
    assert ALIVE in settled(holding(service("web")), remote).checks


def test_enable_tag_override_keeps_catalog_tags() -> None:
    local = holding(service("web", EnableTagOverride=True, Tags=["mine"]))
    remote = holding(service("web", EnableTagOverride=True, Tags=["theirs"]))
    assert plan(local, remote, NOT_OURS) == []
    moved = holding(service("web", EnableTagOverride=True, Tags=["mine"], Port=81))
    (step,) = plan(moved, remote, NOT_OURS)
    assert isinstance(step, Register)
    assert step.service is not None
    assert (step.service["Tags"], step.service["Port"]) == (["theirs"], 81)


def test_empty_and_missing_fields_compare_equal() -> None:
    assert plan(holding(service("web", Meta={})), holding(service("web")), NOT_OURS) == []


NAMES = st.sampled_from(("a", "b", "c", "d"))
SERVICES = st.dictionaries(NAMES, st.builds(service, NAMES, Port=st.integers(1, 3)), max_size=4)


@st.composite
def sides(draw: st.DrawFn, *, known: bool) -> NodeState:
    services = {name: {**row, "ID": name} for name, row in draw(SERVICES).items()}
    owners = st.sampled_from(("", *services))
    checks = draw(
        st.dictionaries(NAMES, st.builds(check, NAMES, owners, st.sampled_from(("passing", "critical"))))
    )
    named = {name: {**row, "CheckID": name} for name, row in checks.items()}
    nodes = st.sampled_from((NODE, {**NODE, "Address": "10.9.9.9"}, *(() if known else (None,))))
    node = draw(nodes)
    return NodeState(node, services, named) if node else NodeState(None)


@given(local=sides(known=True), remote=sides(known=False))
def test_applying_plan_makes_catalog_match_local_state(local: NodeState, remote: NodeState) -> None:
    end = settled(local, remote)
    assert end.node == local.node
    assert dict(end.services) == dict(local.services)
    assert dict(end.checks) == dict(local.checks)
    assert plan(local, end, NOT_OURS) == []


@pytest.mark.parametrize("gone", ["web", "api"])
def test_deregistering_service_removes_its_checks(gone: str) -> None:
    remote = holding(service("web"), service("api"), check("w", "web"), check("a", "api"), check("node"))
    left = apply_steps(remote, Deregister(service_id=gone))
    assert gone not in left.services
    assert {row["ServiceID"] for row in left.checks.values()} == {"", "web", "api"} - {gone}


@pytest.mark.parametrize(
    ("rows", "removals"),
    [
        ((service("web", Port=81), check("c", "web", "critical")), []),
        ((service("web", Service="shop"),), [Deregister(service_id="web")]),
        ((service("web", Proxy={"DestinationServiceName": "shop"}),), [Deregister(service_id="web")]),
        ((service("api"), check("c", "api")), [Deregister(check_id="c")]),
        ((), []),
    ],
)
def test_sync_deregisters_conflicting_ids_only_if_owned_by_other_service(rows, removals):
    assert (
        deregister_conflicts(Register("web", service("web"), (check("c", "web"),)), holding(*rows))
        == removals
    )


def test_sync_keeps_drain_progress_in_maintenance_check_output() -> None:
    """Sidecars tell the servers, and there it stands; of other checks the output is the agent's."""
    taken_out = check("_service_maintenance:web", "web", "critical") | {"Type": "maintenance"}
    told = taken_out | {"Output": "2 requests open, 7 begun since"}
    assert plan(holding(service("web"), taken_out), holding(service("web"), told), NOT_OURS) == []
    other = check("c", "web")
    differing = holding(service("web"), other | {"Output": "else"})
    assert plan(holding(service("web"), other), differing, NOT_OURS) == [Register("web", None, (other,))]


@pytest.mark.parametrize(
    ("here", "there", "is_sent"),
    [("other", "agent_away", True), ("other", "other", False), ("agent_away", None, True)],
)
def test_check_is_sent_again_if_the_catalog_gives_its_output_another_code(here, there, is_sent):
    row = check("ttl", status="critical") | {"Output": "TTL expired while the agent was away"}
    remote = holding(row | ({"Code": there} if there else {}))
    assert bool(plan(holding(row | {"Code": here}), remote, NOT_OURS)) is is_sent
