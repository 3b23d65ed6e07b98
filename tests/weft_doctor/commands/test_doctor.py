"""`weft doctor`."""

import json
import socket
from pathlib import Path

import pytest

from tests.support.identity.pki import Domain
from tests.support.processes import free_port
from weft.identity.credential import Credential, new_secret
from weft_cli import program
from weft_cli.client import api_options
from weft_doctor import causes
from weft_doctor.commands.doctor import check_package_conflicts


@pytest.fixture(autouse=True)
def no_registry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever runs on the machine of the tests."""
    monkeypatch.setattr(api_options, "ADDRESS_DEFAULT", f"127.0.0.1:{free_port()}")


def test_machine_without_a_mesh_has_no_problem(capsys: pytest.CaptureFixture[str]) -> None:
    assert program.run(["doctor"]) == 7
    assert "problem" not in capsys.readouterr().out


def test_registry_that_listens_but_never_answers_is_a_problem(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(causes, "QUERY_TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setattr(api_options, "ADDRESS_DEFAULT", f"127.0.0.1:{silent.getsockname()[1]}")
        assert program.run(["doctor"]) == 1
    assert "got the request, but is too slow or hangs" in capsys.readouterr().out


def test_json_format_lists_findings(capsys: pytest.CaptureFixture[str]) -> None:
    assert program.run(["doctor", "--format", "json"]) == 7
    found = json.loads(capsys.readouterr().out)
    assert {it["Level"] for it in found} == {"ok", "note"}
    assert all(it["Text"] for it in found)


@pytest.mark.invariant("loopback")
def test_doctor_warns_that_loopback_upstreams_are_open_to_local_users(
    capsys: pytest.CaptureFixture[str],
) -> None:
    program.run(["doctor"])
    assert "LocalBindSocketPath" in capsys.readouterr().out


def test_conflicting_python_distribution_is_reported() -> None:
    (finding,) = check_package_conflicts({"sidecar": ["sidecar", "weft"], "weft": ["weft"], "rich": ["rich"]})
    assert finding.level == "problem"
    assert "'sidecar'" in finding.text
    assert [finding.level for finding in check_package_conflicts({"sidecar": ["weft"]})] == ["ok"]


def test_doctor_reports_world_readable_credential_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "credential.json"
    secret, servers = new_secret(bytes(range(32))), ("127.0.0.1:8502", "[::1]:8502")
    Credential("dc1/node-1/orders-1", secret, Domain().root_pem.decode(), servers, "dc1.weft").write(path)
    assert program.run(["doctor", "--credential", str(path)]) == 7
    path.chmod(0o644)
    assert program.run(["doctor", "--credential", str(path)]) == 1
    assert f"chmod 600 {path}" in capsys.readouterr().out
