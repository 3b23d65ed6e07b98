"""The units in systemd/: sound, hardened, and about a program that takes their flags."""

import re
import shlex
import subprocess
from pathlib import Path

import click
import pytest

from tests.support.plugins import external_programs
from tests.support.sources import PROJECT
from weft_cli.program import root

UNITS = sorted((PROJECT / "systemd").glob("*.service"))
REDIRECT = PROJECT / "systemd/weft-redirect@.service"
PORTS = PROJECT / "systemd/weft-ports.service"
PROXY = PROJECT / "systemd/weft-proxy@.service"
STEPS = [
    PROJECT / f"systemd/weft-{name}.service" for name in ("secrets", "traffic@", "upstreams@", "version@")
]
DAEMONS = [it for it in UNITS if it not in STEPS]
EXPOSURE_MAX = "30"  # of 100; 0 is nothing exposed
PROGRAM = "/opt/weft/bin/weft"


def settings(unit: Path) -> dict[str, str]:
    """The last value of each, lines joined."""
    text = unit.read_text().replace("\\\n", " ")
    return dict(line.split("=", 1) for line in text.splitlines() if re.match(r"[A-Za-z]+=", line))


def test_each_process_has_systemd_unit() -> None:
    names = ["agent", "gateway@", "ports", "proxy@", "redirect@", "server", "service@", "sidecar@"]
    assert [unit.name for unit in DAEMONS] == [f"weft-{name}.service" for name in names]


@pytest.mark.peer("systemd-analyze")
def test_units_pass_systemd_analyze_verify(tmp_path: Path) -> None:
    copies = []
    for unit in (*UNITS, *(it for it in (PROJECT / "systemd").glob("weft-*") if it not in UNITS)):
        copy = tmp_path / unit.name.replace("@", "@web-1")
        copy.write_text(unit.read_text().replace(PROGRAM, "/bin/true"))
        copies.append(str(copy))
    command = [
        external_programs.require("systemd-analyze"),
        "verify",
        "--recursive-errors=yes",
        "--man=no",
        *copies,
    ]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.peer("systemd-analyze")
@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: str(unit.name))
def test_unit_security_exposure_is_below_threshold(unit: Path) -> None:
    program = external_programs.require("systemd-analyze")
    command = [program, "security", "--offline=true", f"--threshold={EXPOSURE_MAX}", "--no-pager", str(unit)]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize("unit", [REDIRECT, PORTS], ids=lambda unit: str(unit.name))
def test_unit_with_rules_has_only_cap_net_admin_and_no_ip_sockets(unit: Path) -> None:
    said = settings(unit)
    assert said["CapabilityBoundingSet"] == said["AmbientCapabilities"] == "CAP_NET_ADMIN"
    assert said["DynamicUser"] == said["NoNewPrivileges"] == "yes"
    assert said["RestrictAddressFamilies"] == "AF_UNIX AF_NETLINK"


@pytest.mark.parametrize(
    "unit", [it for it in DAEMONS if it not in (REDIRECT, PORTS, PROXY)], ids=lambda unit: str(unit.name)
)
def test_unit_has_required_service_settings(unit: Path) -> None:
    said = settings(unit)
    wanted = {"Type": "notify", "DynamicUser": "yes", "NoNewPrivileges": "yes", "CapabilityBoundingSet": ""}
    assert wanted.items() <= said.items()
    assert {"WatchdogSec", "LoadCredential", "StateDirectory", "TimeoutStopSec", "ExecReload"} <= said.keys()


@pytest.mark.parametrize(
    "unit", [it for it in DAEMONS if it not in (REDIRECT, PORTS, PROXY)], ids=lambda unit: str(unit.name)
)
def test_unit_allows_netlink_and_a_busy_log_and_needs_no_user_namespace(unit: Path) -> None:
    said = settings(unit)
    assert "AF_NETLINK" in said["RestrictAddressFamilies"].split()
    assert (said["LogRateLimitIntervalSec"], said["LogRateLimitBurst"]) == ("1s", "100000")
    assert "PrivateUsers" not in said


def test_shared_proxy_has_the_sandbox_of_a_service_and_is_found_frozen_sooner() -> None:
    units = proxy, service = PROXY, PROJECT / "systemd/weft-service@.service"
    ours, theirs = (
        unit.read_text().partition("# Sandboxing")[2].partition("\n[Install]")[0] for unit in units
    )
    assert ours == theirs and settings(proxy)["DynamicUser"] == "yes"
    assert settings(proxy)["WatchdogSec"] < settings(service)["WatchdogSec"]


@pytest.mark.parametrize("name", ["agent", "gateway@", "proxy@", "service@", "sidecar@"])
def test_unit_stops_before_its_machines_server(name: str) -> None:
    lines = (PROJECT / f"systemd/weft-{name}.service").read_text().splitlines()
    assert any("weft-server.service" in line.split() for line in lines if line.startswith("After="))


def test_application_waits_for_no_unit_that_waits_for_the_registry() -> None:
    assert "weft-" not in settings(PROJECT / "systemd/weft-upstreams@.service")["After"]
    wants = [line for unit in UNITS for line in unit.read_text().splitlines() if line.startswith("Wants=")]
    assert "weft-upstreams@" not in "".join(wants)


@pytest.mark.parametrize("unit", DAEMONS, ids=lambda unit: str(unit.name))
def test_boot_waits_for_no_unit_that_waits_without_a_limit(unit: Path) -> None:
    said = settings(unit)
    if said.get("TimeoutStartSec") == "infinity":
        assert said["DefaultDependencies"] == "no"
        assert said["Conflicts"] == said["Before"] == "shutdown.target"
        assert "basic.target" in said["After"].split()


RUN = [(unit, when) for unit in UNITS for when, it in settings(unit).items() if PROGRAM in it]


@pytest.mark.parametrize(("unit", "when"), RUN, ids=lambda it: getattr(it, "name", it))
def test_unit_uses_only_existing_cli_flags(unit: Path, when: str) -> None:
    name, *flags = shlex.split(settings(unit)[when].partition(f"{PROGRAM} ")[2])
    command = root.get_command(click.Context(root), name)
    if isinstance(command, click.Group) and flags[0] != "%i":
        command = command.commands[flags[0]]
    assert command is not None
    known = {option for parameter in command.params for option in parameter.opts}
    assert {flag for flag in flags if flag.startswith("--")} <= known


@pytest.mark.parametrize(
    ("state", "drains"), [("running", True), ("auto-restart", False), ("auto-restart-queued", False)]
)
def test_only_a_crashed_application_skips_the_drain(tmp_path: Path, state: str, drains: bool) -> None:
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\necho SubState={state}\n")
    (tmp_path / "systemctl").chmod(0o755)
    line = settings(PROJECT / "systemd/weft-traffic@.service")["ExecStopPost"]
    command = shlex.split(line.replace("$$", "$").replace(PROGRAM, "echo"))
    done = subprocess.run(command, env={"PATH": f"{tmp_path}:/usr/bin:/bin"}, capture_output=True, text=True)
    assert (done.returncode, done.stdout.startswith("unit drain ")) == (0, drains)


@pytest.mark.parametrize(("application", "starts"), [("running", True), ("stopped", False), ("", False)])
def test_sidecar_starts_the_drain_only_beside_a_running_application(
    tmp_path: Path, application: str, starts: bool
) -> None:
    cases = f'show) echo {application};; -q) [ "$3" = running ];; *) echo "$@";;'
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\ncase $1 in {cases} esac\n")
    (tmp_path / "systemctl").chmod(0o755)
    line = settings(PROJECT / "systemd/weft-service@.service")["ExecStartPost"]
    command = shlex.split(line.removeprefix("-+").replace("$$", "$"))
    done = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True)
    start = "start --no-block --job-mode=fail weft-traffic@%i.service\n"
    assert (done.returncode, done.stdout) == (0, start if starts else "")


@pytest.mark.parametrize("unit", DAEMONS, ids=lambda unit: str(unit.name))
def test_unit_restarts_without_limit_and_pauses_after_error(unit: Path, tmp_path: Path) -> None:
    said = settings(unit)
    assert (said["StartLimitIntervalSec"], said["Restart"]) == ("0", "on-failure")
    assert "RestartPreventExitStatus" not in said
    command = shlex.split(said["ExecStopPost"].lstrip("-").replace("$$", "$").replace("sleep", "echo"))
    for code, status, pause in (("exited", "1", "4\n"), ("exited", "0", ""), ("killed", "KILL", "")):
        environment = {"EXIT_CODE": code, "EXIT_STATUS": status}
        assert subprocess.run(command, env=environment, capture_output=True, text=True).stdout == pause
