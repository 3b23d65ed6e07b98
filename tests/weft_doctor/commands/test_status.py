"""`weft status` against a registry that answers as the test says."""

import json
from contextlib import closing

import pytest

from tests.weft_cli.fake_api import FakeRegistry
from weft.api_client.client import ApiClient
from weft_cli.program import run
from weft_doctor import machine
from weft_doctor.commands import status
from weft_doctor.finding import DoctorFinding, note, problem
from weft_doctor.queries import QueryClient, report_skipped_checks

STATE = "/v1/operator/autopilot/state"


def address(number):
    return f"10.0.0.{number}:8300"


def server(number, **changed):
    row = {"Name": f"s{number}", "Address": address(number), "Version": "0.6.0", "LastContact": "7s"}
    return row | {"Voter": True, "Healthy": True, "NodeStatus": "alive"} | changed


def member(number, status=1):
    tags = {"dc": "east", "build": "0.6.0"}
    return {
        "Name": f"s{number}.east",
        "Addr": f"10.0.0.{number}",
        "Port": 8300,
        "Status": status,
        "Tags": tags,
    }


def set_servers(registry, *rows, tolerance=1):
    registry.answers({"FailureTolerance": tolerance, "Servers": {row["Name"]: row for row in rows}}, STATE)


@pytest.fixture
def of_doctor(monkeypatch):
    findings = [DoctorFinding("ok", "all is well"), note("the cluster has no backup yet")]
    monkeypatch.setattr(status, "diagnose", lambda *_: findings)
    monkeypatch.setattr(machine, "read_machine", lambda: None)
    return findings


@pytest.fixture
def registry(of_doctor):
    with closing(FakeRegistry()) as registry:
        registry.answers(b"no such path", status=404)
        registry.answers(["east"], "/v1/catalog/datacenters")
        registry.answers(address(1), "/v1/status/leader")
        registry.answers([address(1), address(2), address(3)], "/v1/status/peers")
        registry.answers({"Engine": "raft"}, "/v1/agent/condition")
        registry.answers([member(1), member(2), member(3), member(4, status=4)], "/v1/agent/members")
        set_servers(registry, server(3), server(1), server(2))
        yield registry


@pytest.fixture
def show(registry, capsys):
    def show(*flags, code=0):
        assert run(["status", "--http-addr", registry.address, "--token", "t", *flags]) == code
        return capsys.readouterr().out

    return show


def test_healthy_cluster(registry, show):
    registry.answers({"Datacenter": "east", "Node": "vm1"}, "/v1/agent/membership")
    assert show().splitlines() == [
        "Cluster   east",
        f"Through   the agent vm1 at http://{registry.address}",
        "Leader    s1",
        "May fail  1 of 3 voters",
        "",
        "Server  Address        Role    Health",
        "s1      10.0.0.1:8300  leader  healthy",
        "s2      10.0.0.2:8300  voter   healthy",
        "s3      10.0.0.3:8300  voter   healthy",
        "",
        "Nothing needs attention.",
    ]


def test_stopped_learner_of_another_version_is_listed_and_reported_once(registry, show, of_doctor):
    stopped = server(4, Voter=False, Healthy=False, NodeStatus="failed", Version="0.4.0")
    set_servers(registry, server(1), server(2), server(3), stopped)
    text = show(code=1)
    assert "1 of 3 voters" in text
    assert "s4      10.0.0.4:8300  learner  failed   0.4.0" in text
    assert "the server s4 is unhealthy" in text
    of_doctor.append(problem("the server on s4 is not running", explains=["s4"]))
    assert show(code=1).endswith("\n\nproblem   the server on s4 is not running\n")


@pytest.mark.parametrize("words", [1, 10, 100])
def test_five_servers_and_many_problems_fit_one_screen(registry, show, of_doctor, words):
    rows = [
        server(
            number,
            Name=f"ip-10-0-0-{number}.eu-west-1.compute.internal",
            Version=f"0.6.0.dev{number}+g1234567",
        )
        for number in range(1, 6)
    ]
    set_servers(registry, *rows)
    of_doctor += [problem(f"vm{number} \x1b[2J\n" + "is lost " * words) for number in range(5000)]
    text = show(code=1)
    lines = text.splitlines()
    assert len(lines) <= 22
    assert max(map(len, lines)) <= 80
    assert lines[-1] == "and more, which `weft doctor` lists"
    assert "\x1b" not in text


def test_token_without_operator_read_is_told_what_it_cannot_see(registry, show):
    for path in STATE, "/v1/agent/condition":
        registry.answers(b"Permission denied", path, status=403)
    text = show(code=7)
    assert "May fail  unknown" in text
    assert "operator:read" in text
    assert "Nothing needs" not in text
    assert "healthy" not in text
    document = json.loads(show("--format", "json", code=7))
    assert document["FailureTolerance"] is None
    assert {(row["Voter"], row["Healthy"]) for row in document["Servers"]} == {(None, None)}


def test_checks_that_doctor_skipped_are_shown(show, of_doctor):
    client = QueryClient(None)
    client.forbidden["sidecars"] = "Permission denied"
    api = ApiClient("127.0.0.1:8500", "t")
    of_doctor += report_skipped_checks(api, client, has_problem=False, has_local_evidence=True)
    assert show(code=7).endswith("\n\nnote      not checked: sidecars; Permission denied\n")


def test_without_a_leader_no_server_counts_as_well(registry, show, of_doctor):
    registry.answers("", "/v1/status/leader")
    of_doctor.append(problem("the cluster has lost its majority"))
    text = show(code=1)
    assert "Leader    none\nMay fail  unknown" in text
    assert "s1      10.0.0.1:8300  voter    unknown" in text
    assert "s4      10.0.0.4:8300  learner  unknown" in text


def test_with_etcd_all_live_servers_but_one_may_fail(registry, show):
    registry.answers({"Engine": "etcd"}, "/v1/agent/condition")
    text = show()
    assert "May fail  2 of 4 servers, while etcd keeps its own quorum" in text
    assert "voter" not in text
