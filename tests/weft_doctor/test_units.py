"""What `weft doctor` says about this machine's units, with no registry to ask."""

import subprocess
from pathlib import Path

import pytest

from tests.support.processes import free_port
from tests.weft_doctor.findings import HERE, told
from weft.api_client.client import ApiClient
from weft.kernel.codes import UNCODED, Code, Coded
from weft_cli.units.state import UnitState
from weft_doctor import units as doctor_units
from weft_doctor.causes import run_checks
from weft_doctor.machine import Machine


def crashing(name: str, error: str, coded: Coded = UNCODED) -> dict[str, UnitState]:
    shown = (name, True, True, "activating", "auto-restart", "exit-code", 3)
    return {name: UnitState(*shown, last_error=error, last_code=coded)}


def problems(units: dict[str, UnitState]) -> list[list[str]]:
    machine = Machine("vm1", units, {"http_port": free_port()})
    found = run_checks(machine, ApiClient(machine.registry), "", is_given=False)
    return [it[1:] for it in told(found) if it[0] == "problem"]


def test_stopped_agent_is_reported_without_resulting_sidecar_failures() -> None:
    units = {"weft-agent": UnitState("weft-agent", True, True)} | crashing("weft-service@web", "no registry")
    assert problems(units) == [["weft-agent on vm1 is stopped", "on vm1: systemctl start weft-agent"]]


def test_running_agent_gets_restart_advice_instead_of_start() -> None:
    assert problems({"weft-agent": UnitState("weft-agent", True, True, "active")})[0][1:] == [
        "on vm1: systemctl restart weft-agent"
    ]


@pytest.mark.parametrize(
    ("unit", "error", "code", "command"),
    [
        (
            "weft-server",
            "/etc/weft/server.toml: not TOML (line 2)",
            Code.OTHER,
            "${EDITOR:-vi} /etc/weft/server.toml",
        ),
        (
            "weft-server",
            "this server was removed from its cluster",
            Code.OUTSIDE_CLUSTER,
            "mv /var/lib/private/weft-server ",
        ),
        (
            "weft-server",
            "it no longer admits servers: weft join-token create --server",
            Code.SERVER_TOKEN_NEEDED,
            "create --server",
        ),
        (
            "weft-agent",
            "10.0.0.1:8501 refuses: the join token has expired",
            Code.JOIN_TOKEN_NEEDED,
            "weft join 10.0.0.1 --token-file",
        ),
        (
            "weft-service@web",
            "Invalid value for '--workers'",
            Code.INVALID_FLAG,
            "vi} /etc/weft/services/web.env",
        ),
        (
            "weft-agent",
            "token file /run/credentials/a/join-token: others may read it",
            Code.FILE_EXPOSED,
            "journalctl",
        ),
        ("weft-agent", "token file /run/credentials/a/dns: is empty", Code.OTHER, "journalctl"),
        (
            "weft-agent",
            "token file /srv/join-token: others may read it",
            Code.FILE_EXPOSED,
            "chmod 600 /srv/join-token",
        ),
        ("weft-agent", "KeyError: 'a'", Code.OTHER, "journalctl --no-pager -n 50 -u weft-agent"),
    ],
)
def test_suggested_fix_depends_on_last_error(unit: str, error: str, code: Code, command: str) -> None:
    coded = Coded(code, {"path": error.split()[2].rstrip(":")} if code is Code.FILE_EXPOSED else {})
    (found,) = doctor_units.check_failing(Machine("vm9", crashing(unit, error, coded)), [unit], HERE)
    assert error in found.text
    assert any(command in it.command for it in found.remedy)


def test_fix_for_cloned_machine_identifies_it_by_address() -> None:
    row = {"Node": "vm9", "State": "clone", "Reason": "it runs elsewhere", "Address": "10.0.0.7"}
    (found,) = doctor_units.check_membership(row, "vm9", HERE, has_address=True)
    assert {it.machine for it in found.remedy} == {"10.0.0.7"}
    assert "--node-name vm9-10-0-0-7 " in found.remedy[-1].command


def test_restored_server_with_live_old_cluster_gets_no_suggested_fix() -> None:
    error = "this server has restored a backup, but its old cluster a still runs at 10.0.0.2:8300"
    (found,) = doctor_units.check_failing(
        Machine("s1", crashing("weft-server", error, Coded(Code.RESTORED_BESIDE_CLUSTER))),
        ["weft-server"],
        HERE,
    )
    assert found.remedy == ()


def test_suggested_fix_corrects_misspelled_config_key(tmp_path: Path) -> None:
    error = "/etc/weft/server.toml: there is no setting 'bnd'; is it bind?"
    coded = Coded(Code.UNKNOWN_SETTING, {"path": "/etc/weft/server.toml", "key": "bnd", "closest": "bind"})
    (found,) = doctor_units.check_failing(
        Machine("s1", crashing("weft-server", error, coded)), ["weft-server"], HERE
    )
    settings = tmp_path / "server.toml"
    settings.write_text('bnd = "bnd"\nbnd_more = 1\n')
    subprocess.run(["sh", "-c", found.remedy[0].command.replace("/etc/weft", str(tmp_path))], check=True)
    assert settings.read_text() == 'bind = "bnd"\nbnd_more = 1\n'
