"""`weft doctor` asks a registry, changes nothing, and says what it could not see."""

import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from sidecar import compiled
from tests.support.processes import free_port
from tests.support.real_processes.dev import running_dev
from tests.weft_cli.fake_api import FakeRegistry
from tests.weft_cli.figures import QUIET, WELL
from weft.api_client.client import NO_TOKEN, ROWS_HIDDEN
from weft.protocol.dev_mesh import DEV_HEADER
from weft_cli.client import api_options
from weft_cli.program import run
from weft_doctor import queries

ROOT = {"Active": True, "NotBefore": "2026-01-01T00:00:00Z", "NotAfter": "2999-01-01T00:00:00Z"}
PROXY = {"Instance": "dc1/vm1/web", "Service": "web", "State": "synced", "Refused": ""}
CUT_OFF = {
    "Sources": ["web"],
    "Destination": "api",
    "Node": "vm1",
    "ID": "api-1",
    "Address": "10.0.1.2",
    "Port": 21000,
}
SOUND: dict[str, Any] = {
    "/v1/agent/membership": None,
    "/v1/config/acme-certificate": [],
    "/v1/health/state/passing": [],
    "/v1/agent/condition": {"Servers": []},
    "/v1/acl/token/self": {"Policies": []},
    "/v1/status/leader": "10.0.0.1:8300",
    "/v1/connect/ca/roots": {"Roots": [ROOT]},
    "/v1/connect/ca/configuration": {"State": {"Rotation": "steady"}},
    "/v1/catalog/nodes": [{"Address": "10.0.0.1"}],
    "/v1/agent/self": {"Member": {"Name": "vm1", "Addr": "10.0.0.1"}},
    "/v1/agent/members": [{"Name": "vm1", "Status": 1}],
    "/v1/agent/services": {},
    "/v1/health/state/critical": [],
    "/v1/mesh/proxies": {"Proxies": [PROXY], "Silent": []},
    "/v1/connect/intentions": [],
    "/v1/config/default-intention": [],
    "/v1/mesh/certificates": [],
    "/v1/mesh/dead-ends": [],
    "/v1/mesh/ignored": [],
    "/v1/mesh/graph": {"Services": [], "Unreachable": [], "Unserved": []},
    "/v1/config/service-canary": [],
    "/v1/mesh/changes": [],
    "/v1/peerings": [],
    "/v1/status/peers": [],
    "/v1/acl/holdings": {"Tokens": []},
    "/v1/acl/policies": [],
    "/v1/connect/intentions/check": {"Allowed": True},
}


@pytest.fixture
def sound(fake: FakeRegistry) -> FakeRegistry:
    """A registry of a mesh without a fault."""
    for path, body in SOUND.items():
        fake.answers(body, path)
    return fake


def levels(capsys: pytest.CaptureFixture[str]) -> dict[str, list[str]]:
    """By level, what was said."""
    found: dict[str, list[str]] = {"ok": [], "note": [], "problem": []}
    level = ""
    for line in capsys.readouterr().out.splitlines():
        if line.startswith(" "):
            found[level][-1] += f"; {line.strip()}"
        else:
            found[level := line.split()[0]].append(line[9:])
    return found


def test_healthy_mesh_passes_using_only_get_requests(
    sound: FakeRegistry, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("WEFT_HTTP_TOKEN", "t")
    assert run(["doctor"]) == 0
    found = levels(capsys)
    assert found["problem"] == []
    (form,) = [it for it in found["note" if compiled.load() else "ok"] if compiled.describe_mode() in it]
    assert len([it for it in found["note"] if it != form]) == 1, "the shared loopback"
    assert {it.partition("?")[0] for it in sound.asked} == {f"GET {path}" for path in SOUND}
    assert len(sound.asked) == len(SOUND)


@pytest.mark.parametrize(("tags", "code"), [({"shut_down": "true"}, 0), ({}, 1)])
def test_machine_that_is_off_is_a_problem_unless_it_was_shut_down_in_order(
    sound, monkeypatch, capsys, tags, code
):
    member = {"Name": "vm2", "Status": 4, "Tags": {"role": "node", **tags}}
    sound.answers([*SOUND["/v1/agent/members"], member], "/v1/agent/members")
    sound.answers([{"Node": "vm2", "CheckID": "serfHealth"}], "/v1/health/state/critical")
    monkeypatch.setenv("WEFT_HTTP_TOKEN", "t")
    assert run(["doctor"]) == code
    assert "vm2" in str(levels(capsys)["problem" if code else "note"])


def test_proxies_get_the_time_to_return_after_an_outage(sound, monkeypatch, capsys):
    path = "/v1/mesh/proxies"
    sound.answers({"Proxies": [PROXY | {"State": "absent"}], "Silent": [], "Returning": True}, path)
    clock = SimpleNamespace(monotonic=time.monotonic, sleep=lambda _: sound.answers(SOUND[path], path))
    monkeypatch.setattr(queries, "time", clock)
    monkeypatch.setenv("WEFT_HTTP_TOKEN", "t")
    assert run(["doctor"]) == 0
    assert levels(capsys)["problem"] == []


@pytest.mark.parametrize(
    ("path", "body", "told"),
    [
        ("/v1/status/leader", "", "has no leader"),
        ("/v1/agent/members", [{"Name": "vm1", "Status": 4}], "lost contact with vm1"),
        ("/v1/mesh/proxies", {"Proxies": [PROXY | {"State": "absent"}], "Silent": []}, "is not connected"),
        (
            "/v1/mesh/graph",
            SOUND["/v1/mesh/graph"] | {"Unreachable": [CUT_OFF]},
            "web failed to connect to api-1 on vm1, at 10.0.1.2",
        ),
        ("/v1/mesh/proxies", b"<html>", "is not a registry"),
    ],
)
def test_each_fault_makes_doctor_exit_1(
    sound: FakeRegistry, capsys: pytest.CaptureFixture[str], path: str, body: Any, told: str
) -> None:
    sound.answers(body, path)
    assert run(["doctor", "--token", "t"]) == 1
    (problem,) = levels(capsys)["problem"]
    assert told in problem


def test_unread_ports_are_noted(sound: FakeRegistry, capsys: pytest.CaptureFixture[str]) -> None:
    rows = [PROXY | {"UnreadPorts": it} for it in (["db", "api:admin"], ["db"])]
    sound.answers({"Proxies": rows, "Silent": []}, "/v1/mesh/proxies")
    assert run(["doctor", "--token", "t"]) == 0
    assert any("unread to api:admin, db, so a caller can forge" in it for it in levels(capsys)["note"])


def test_open_port_is_a_problem(sound: FakeRegistry, capsys: pytest.CaptureFixture[str]) -> None:
    output = "port 80 takes connections; reachable past the mesh at 0.0.0.0:80, [::]:80"
    row = {"Node": "vm2", "ServiceID": "api-80", "Name": "Application", "Output": output}
    coded = {"Code": "exposed", "Facts": {"addresses": ["0.0.0.0:80", "[::]:80"]}}
    sound.answers([row | coded, row | {"ServiceID": "other", "Name": "a script"}], "/v1/health/state/passing")
    assert run(["doctor", "--token", "t"]) == 1
    (found,) = levels(capsys)["problem"]
    assert found.startswith("api-80 on vm2 listens on 0.0.0.0:80, [::]:80, where")
    sound.answers([], "/v1/status/peers", headers={DEV_HEADER: "true"})
    assert run(["doctor", "--token", "t"]) == 0
    assert found in levels(capsys)["note"]


def test_checks_limited_by_acls_are_noted(sound: FakeRegistry, capsys: pytest.CaptureFixture[str]) -> None:
    sound.answers([{"Address": "10.0.0.1"}], "/v1/catalog/nodes", hides=True)
    assert run(["doctor", "--token", "t"]) == 7
    assert ROWS_HIDDEN in levels(capsys)["note"]
    for path in ("/v1/agent/self", "/v1/connect/intentions"):
        sound.answers(b"Permission denied", path, status=403)
    assert run(["doctor", "--token", "t"]) == 7
    assert "not checked: the agent, intentions; Permission denied" in levels(capsys)["note"]


def test_doctor_without_token_never_passes(sound, capsys):
    sound.answers([], "/v1/catalog/nodes")
    assert run(["doctor"]) == 7
    assert levels(capsys)["note"][-1].endswith(NO_TOKEN)
    agent = {"Node": "vm1", "State": "joined", "Address": "127.0.0.1", "CertificateEnds": ""}
    sound.answers(agent, "/v1/agent/membership")
    assert run(["doctor"]) == 7
    assert levels(capsys)["note"][-1].startswith("only this machine was checked")


def test_an_agent_without_servers_is_a_problem(
    fake: FakeRegistry, capsys: pytest.CaptureFixture[str]
) -> None:
    fake.answers(b"No known Consul servers", status=500)
    assert run(["doctor"]) == 1
    (problem,) = levels(capsys)["problem"]
    assert "No known Consul servers" in problem


def test_expiring_https_certificate_is_reported(
    sound: FakeRegistry, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["tls", "ca", "create", "--dir", str(tmp_path)]) == 0
    assert run(["tls", "cert", "create", "--node", "s1", "--days", "10", "--dir", str(tmp_path)]) == 0
    capsys.readouterr()
    sound.prove(tmp_path / "dc1-server-s1.pem", tmp_path / "dc1-server-s1-key.pem")
    ca = str(tmp_path / "weft-server-ca.pem")
    assert run(["doctor", "--token", "t", "--http-addr", f"https://{sound.address}", "--ca-file", ca]) == 1
    (problem,) = levels(capsys)["problem"]
    assert "weft tls cert create" in problem


def test_unreachable_registry_is_a_problem_only_if_explicitly_configured(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    nobody = f"127.0.0.1:{free_port()}"
    monkeypatch.setattr(api_options, "ADDRESS_DEFAULT", nobody)
    assert run(["doctor"]) == 7
    assert "--http-addr" in levels(capsys)["note"][-1]
    assert run(["doctor", "--http-addr", nobody]) == 1
    monkeypatch.setenv("CONSUL_HTTP_ADDR", nobody)
    assert run(["doctor"]) == 1


@pytest.mark.system
def test_doctor_works_against_real_registry(capsys: pytest.CaptureFixture[str]) -> None:
    with running_dev() as dev:
        assert run(["doctor", "--http-addr", dev.http]) == 0
        assert len(levels(capsys)["ok"]) >= 8
        dev.register({"Name": "web", "Port": 9, "Connect": {"SidecarService": {}}})
        dev.ok("PUT", "/v1/catalog/register", {"Node": "vm2", "Address": "10.0.0.2"})
        dev.intention("*", "*", "deny")
        assert run(["doctor", "--http-addr", dev.http]) == 1
    found = levels(capsys)
    loopback, away = found["problem"]
    assert "web-sidecar-proxy" in loopback
    assert "is not connected" in away
    assert "nobody may call web" in found["note"][-1]


@pytest.mark.parametrize(("action", "mesh_allows"), [("deny", True), ("audit", False)])
def test_no_allowed_callers_note_respects_per_service_default_intention(sound, capsys, action, mesh_allows):
    sound.answers({"Allowed": mesh_allows}, "/v1/connect/intentions/check")
    sound.answers([{"Name": "web", "Action": action}], "/v1/config/default-intention")
    run(["doctor", "--token=t"])
    assert ("nobody may call web" in capsys.readouterr().out) == (action == "deny")


def change(number: int, actor: str, outcome: str = "", time: str = "2999-01-01T00:00:00Z") -> dict[str, Any]:
    watch = {"Outcome": outcome, "Reason": "why"} if outcome else None
    entries = [{"Kind": "service-resolver", "Name": "orders"}]
    return {"Number": number, "Time": time, "Actor": actor, "Entries": entries, "Watch": watch}


@pytest.mark.parametrize(
    ("changes", "is_problem"),
    [
        ([change(2, "the leader"), change(1, "ci", "stuck")], True),
        ([change(2, "ann"), change(1, "ci", "stuck")], False),
        ([change(1, "ci", "stuck", "2020-01-01T00:00:00Z")], False),
    ],
)
def test_stuck_change_is_a_problem_until_somebody_steps_in(sound, capsys, changes, is_problem):
    sound.answers(changes, "/v1/mesh/changes")
    run(["doctor"])
    assert any(it.startswith("change 1 is harmful") for it in levels(capsys)["problem"]) == is_problem


def test_stuck_canary_is_a_problem(sound, capsys):
    status = {"Phase": "paused", "History": [{"Event": "stuck", "Reason": "a person must decide"}]}
    sound.answers([{"Name": "orders", "Status": status}], "/v1/config/service-canary")
    assert run(["doctor"]) == 1
    assert levels(capsys)["problem"][0].startswith("the canary of orders is stuck: a person must decide")


@pytest.mark.parametrize(
    ("state", "reasons", "level"),
    [("failing", {}, "problem"), ("degraded", {}, "note"), ("failing", {"fault": 9}, "note")],
)
def test_failing_calls_are_reported_where_they_begin(sound, capsys, state, reasons, level):
    calls = {
        "State": state,
        "Why": "why",
        "FailingSince": "2026-01-01T10:00:00Z",
        "ErrorRate": 1,
        "Errors": 9,
    }
    calls = QUIET | WELL | calls
    origin = {"Name": "orders", "Origin": True, "FailingOperation": "path /pay", "Reasons": reasons}
    origin |= {"SickInstances": [{"ID": "orders-2", "Node": "vm2"}], "Healthy": 1}
    graph = {
        "Services": [calls | {"Name": "web"}, calls | origin],
        "Window": "30s",
        "Until": "2026-01-01T10:00:20Z",
    }
    sound.answers(SOUND["/v1/mesh/graph"] | graph, "/v1/mesh/graph")
    assert run(["doctor", "--token=t"]) == (level == "problem")
    (said,) = (it for it in levels(capsys)[level] if "why" in it)
    assert said.startswith("failures begin at orders, in path /pay, since 10:00:00Z (20s): why; its other")
