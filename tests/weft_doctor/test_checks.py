"""What `weft doctor` finds in the answers of a registry."""

from datetime import timedelta
from typing import Any

import pytest

from tests.weft_doctor.findings import HERE, NOW, told
from weft.protocol.check_outputs import ttl_expired
from weft.protocol.releases import THIS_RELEASE
from weft.protocol.supervised import APPLICATION_CHECK
from weft_cli.client.wording import format_names
from weft_doctor import checks as mesh
from weft_doctor.finding import SHOWN_MAX, DoctorFinding, Step, limit_findings


@pytest.mark.parametrize(
    ("status", "level", "told"),
    [(1, "ok", "its agent is alive"), (4, "problem", "lost contact with vm1"), (0, "note", "not joined")],
)
def test_agent_must_be_alive_in_member_list(status: int, level: str, told: str) -> None:
    rows = [{"Name": "vm1", "Status": status}] if status else []
    (found,) = mesh.check_membership("vm1", rows, HERE)
    assert (found.level, told in found.text) == (level, True)


def check(**more: str) -> dict[str, str]:
    row = {
        "Node": "vm1",
        "CheckID": "c",
        "Name": "tcp",
        "Status": "critical",
        "Output": "refused",
        "Notes": "",
    }
    return row | {"ServiceID": "web-1", "ServiceName": "web"} | more


def test_failing_checks_are_reported_with_fix() -> None:
    maintained = check(CheckID="_service_maintenance:web-1", Notes="new disk")
    assert told(mesh.check_health([check(), maintained], (), HERE)) == [
        [
            "problem",
            "web-1 on vm1 is critical: refused; start or fix the application",
            "on vm9: weft catalog instances web --token-file /t",
        ],
        ["note", "web-1 on vm1 is in maintenance: new disk", "on vm1: weft maint --disable --service web-1"],
    ]
    assert [it.level for it in mesh.check_health([], (), HERE)] == ["ok"]


@pytest.mark.parametrize("cause", ["vm1", "vm1/web"])
def test_symptoms_of_already_reported_problem_are_omitted(cause: str) -> None:
    assert not list(mesh.check_health([check(), check(ServiceName="web-sidecar-proxy")], {cause}, HERE))
    assert not list(mesh.check_proxies({"Proxies": [proxy("absent")], "Silent": []}, {cause}, HERE))
    assert len(list(mesh.check_health([check(Node="vm2")], {cause}, HERE))) == 1


def silent(*nodes: str) -> list[list[str]]:
    members = [
        {"Name": it, "Tags": {"role": "node" if "vm" in it else "consul"}} for it in ("s1", "vm1", "vm2")
    ]
    return told(mesh.check_lost_nodes([check(Node=it, CheckID="serfHealth") for it in nodes], members, HERE))


@pytest.mark.parametrize("node", ["s1", "vm1"])
def test_unresponsive_node_only_gets_advice_to_run_doctor_there(node: str) -> None:
    ((_, _, *steps),) = silent(node)
    assert steps == [f"on {node}: weft doctor"]


def test_too_old_agents_are_named_as_such_and_not_as_cut_off() -> None:
    tags = {"role": "node", "build": "0.4.0"}
    members = [{"Name": name, "Status": 4, "Tags": tags} for name in ("vm1", "vm2")]
    checks = [check(Node=member["Name"], CheckID="serfHealth") for member in members]
    findings = [*mesh.check_membership("vm1", members, HERE), *mesh.check_lost_nodes(checks, members, HERE)]
    assert ["runs Weft 0.4.0, too old" in finding.text for finding in findings] == [True] * 3


def test_too_old_server_is_named_as_such() -> None:
    members = [{"Name": "s3", "Status": 4, "Tags": {"role": "consul", "build": "0.4.0"}}]
    (finding,) = mesh.check_lost_nodes([check(Node="s3", CheckID="serfHealth")], members, HERE)
    assert finding.text.startswith("server s3 runs Weft 0.4.0, too old")


def test_rejoin_is_suggested_when_all_agents_are_unresponsive() -> None:
    assert silent("vm1", "vm2")[0][2:] == ["on vm1: weft join 10.0.0.1", "on vm2: weft join 10.0.0.1"]


@pytest.mark.parametrize(("days", "level"), [(None, "note"), (-3, "note"), (7, "ok"), (9, "problem")])
def test_backup_check_fails_only_for_outdated_backup(days: int | None, level: str) -> None:
    time = days and (NOW - timedelta(days=days)).isoformat()
    assert mesh.check_backup({"Time": time, "Index": 9}, NOW, HERE, 9).level == level


def test_backup_older_than_last_key_rotation_gets_note() -> None:
    assert mesh.check_backup({"Time": NOW.isoformat(), "Index": 9}, NOW, HERE, 10).level == "note"


def proxy(state: str, number: int = 1) -> dict[str, str]:
    row = {"Instance": f"dc1/vm1/web-{number}", "Service": "web", "State": state, "Refused": "port 70000"}
    return row | {"Version": THIS_RELEASE}


def test_disconnected_and_nacking_sidecars_are_reported() -> None:
    rows = [proxy("synced"), proxy("waiting"), proxy("absent", 3), proxy("refused", 4)]
    away, refuses, silent = mesh.check_proxies({"Proxies": rows, "Silent": ["s3"]}, (), HERE)
    assert ("web-3 is not connected" in away.text, "port 70000" in refuses.text) == (True, True)
    assert "s3" in silent.text
    assert {away.level, refuses.level, silent.level} == {"problem"}
    assert [it.level for it in mesh.check_proxies({"Proxies": rows[:2], "Silent": []}, (), HERE)] == ["ok"]


def test_long_list_of_findings_is_truncated() -> None:
    rows = [proxy("absent", number) for number in range(10_000)]
    found = list(mesh.check_proxies({"Proxies": rows, "Silent": []}, (), HERE))
    assert len(found) == SHOWN_MAX + 1
    assert found[-1][:2] == ("problem", f"and {10_000 - SHOWN_MAX} more")
    assert format_names([str(number) for number in range(12)]).endswith("9 and 2 more")


def test_truncated_findings_keep_worst_severity() -> None:
    found = [DoctorFinding("note", "")] * SHOWN_MAX + [
        DoctorFinding("note", ""),
        DoctorFinding("problem", ""),
    ]
    assert told(limit_findings(found, Step("vm1", "x")))[-1] == ["problem", "and 2 more", "on vm1: x"]


@pytest.mark.parametrize(
    ("address", "own", "nodes", "levels"),
    [
        ("", "127.0.0.1", ["127.0.0.1", "10.0.0.2"], ["problem"]),
        ("127.0.0.1", "10.0.0.1", ["10.0.0.1", "10.0.0.2"], ["problem"]),
        ("", "10.0.0.1", ["10.0.0.1", "10.0.0.2"], ["ok"]),
        ("", "127.0.0.1", ["127.0.0.1", "127.0.0.1"], ["ok"]),
    ],
)
def test_unreachable_sidecar_address_is_reported(
    address: str, own: str, nodes: list[str], levels: list[str]
) -> None:
    app = {"ID": "web", "Address": "127.0.0.1"}
    sidecar = {"ID": "web-proxy", "Kind": "connect-proxy", "Address": address}
    assert [it.level for it in mesh.check_loopback_sidecars([app, sidecar], own, nodes)] == levels
    assert not list(mesh.check_loopback_sidecars([app, sidecar | {"SocketPath": "/run/web"}], own, nodes))


@pytest.mark.parametrize(("days", "left", "level"), [(3650, 30, "ok"), (3650, 2, "problem"), (10, 2, "ok")])
def test_expiring_root_is_reported(days: int, left: int, level: str) -> None:
    ends = NOW + timedelta(days=left)
    row = {
        "Active": True,
        "NotAfter": ends.isoformat(),
        "NotBefore": (ends - timedelta(days=days)).isoformat(),
    }
    assert mesh.check_ca_root([row | {"Active": False}, row], {}, NOW, HERE).level == level
    assert mesh.check_ca_root([], {}, NOW, HERE).level == "problem"


@pytest.mark.parametrize(("days", "level"), [(31, "ok"), (30, "problem"), (1, "problem")])
@pytest.mark.parametrize("state", [{}, {"SelfSignedFallbackAt": "2030-01-01T00:00:00Z"}])
def test_external_chain_is_reported_30_days_before_its_end(days: int, level: str, state: dict) -> None:
    ends = (NOW + timedelta(days=days)).isoformat()
    found = mesh.check_ca_root([{"Active": True, "ExternalChain": {"NotAfter": ends}}], state, NOW, HERE)
    assert (found.level, ends in found.text) == (level, True)
    if level == "problem":
        assert found.remedy == (HERE.run_as_operator("ca csr"),)
        assert all(it in found.text for it in ("weft ca install-chain", *state.values()))


def test_lapsed_external_chain_is_reported_although_its_successor_is_valid() -> None:
    row = {"Active": True, "NotBefore": NOW.isoformat(), "NotAfter": (NOW + timedelta(days=3650)).isoformat()}
    found = mesh.check_ca_root([row], {"ExternalChain": "lapsed"}, NOW, HERE)
    assert (found.level, found.remedy) == ("problem", (HERE.run_as_operator("ca csr"),))
    assert "weft ca rotate --self-signed" in found.text


def test_expiring_server_certificate_is_reported() -> None:
    assert (
        mesh.check_server_certificate(NOW + timedelta(days=100), NOW, "s1", "10.0.0.1", "dc1").level == "ok"
    )
    assert (
        mesh.check_server_certificate(NOW + timedelta(days=10), NOW, "s1", "10.0.0.1", "dc1").level
        == "problem"
    )


def intention(source: str, destination: str, action: str = "allow", **more: Any) -> dict[str, Any]:
    return {"SourceName": source, "DestinationName": destination, "Action": action, **more}


@pytest.mark.parametrize(
    ("intentions", "default_allow", "is_callable"),
    [
        ([], False, False),
        ([], True, True),
        ([intention("web", "orders")], False, True),
        ([intention("web", "orders", "", Permissions=[{}])], False, True),
        ([intention("web", "stock")], False, False),
        ([intention("*", "*")], False, True),
        ([intention("*", "*", "deny")], True, False),
        ([intention("web", "*")], False, True),
        ([intention("web", "*"), intention("web", "orders", "deny")], False, False),
        ([intention("*", "*"), intention("*", "orders", "deny")], True, False),
        ([intention("web", "*"), intention("*", "orders", "deny")], False, False),
        ([intention("web", "orders"), intention("*", "orders", "deny")], True, True),
        ([intention("web", "orders", "deny")], True, True),
    ],
)
def test_service_without_allowed_callers_is_reported(
    intentions: list[dict[str, Any]], default_allow: bool, is_callable: bool
) -> None:
    found = mesh.check_allowed_callers(["orders", "orders"], intentions, default_allow=default_allow)
    assert found.level == ("ok" if is_callable else "note")
    assert is_callable or "nobody may call orders" in found.text


def test_expired_report_blames_the_supervisor_and_not_the_application():
    (found,) = mesh.check_health(
        [check(Name=APPLICATION_CHECK, Output=ttl_expired(is_agent_away=False), Code="ttl_expired")], (), HERE
    )
    assert "its supervisor does not report" in found.text
