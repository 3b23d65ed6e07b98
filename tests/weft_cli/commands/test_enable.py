"""The files that `weft enable` and `weft join` write: names are checked, and text stays text."""

import shlex
import socket
import sys
import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest

from registry.identity.join_text import JoinText
from tests.support.processes import free_port
from tests.weft_cli.commands.auth_method import MANAGEMENT, guarded
from weft.kernel.errors import EnvironmentProblem
from weft_cli.commands import enable, join
from weft_cli.program import run
from weft_cli.units import program, systemd

__all__ = ["guarded"]


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """A folder in place of /etc, with no systemd and no servers."""
    monkeypatch.setattr(systemd, "SETTINGS", tmp_path / "etc/weft")
    monkeypatch.setattr(systemd, "UNITS", tmp_path / "etc/units")
    monkeypatch.setattr(systemd, "PACKAGED", tmp_path / "usr/units")
    monkeypatch.setattr(join.join_server, "SETTINGS_FILE", tmp_path / "etc/weft/server.toml")
    monkeypatch.setattr(join, "TOKEN_FILE", tmp_path / "etc/weft/join-token")
    monkeypatch.setattr(join, "SETTINGS_FILE", tmp_path / "etc/weft/agent.toml")
    for name in ("require", "start", "reload"):
        monkeypatch.setattr(systemd, name, lambda *_: None)
    monkeypatch.setattr(enable, "state_of", lambda _: SimpleNamespace(is_enabled=True, is_running=False))
    monkeypatch.setattr(program, "obstacle", lambda _: "")
    monkeypatch.setattr("weft.kernel.files.read_secret", lambda *_, **__: "token")
    monkeypatch.setattr(JoinText, "parse", lambda _: SimpleNamespace(pins=()))
    monkeypatch.setattr(join, "_warn_of_wrong_servers", lambda *_: None)
    return tmp_path / "etc"


@pytest.mark.parametrize(
    "words",
    [
        *(("enable", it) for it in ("../../default/foo", "..", "a/b", "a b", "a\nb", "a%n", "a@b", "*", "")),
        *(
            ("enable", "web", "--upstream", it)
            for it in (
                "a=/x\nLD_PRELOAD=/y",
                "a\nPYTHONPATH=/y",
                "a=/x\rB=/y",
                "a=/x b=9002",
                "a=/x\u2028b=9002",
                "a=/x\x1b",
                "a=/x\udcff",
                "../a=9002",
                "a@'b=9002",
            )
        ),
        *(("join", it, "--token-file", "f") for it in ("s1\nb = 1", "s1 s2", "s1\x7f")),
    ],
    ids=ascii,
)
def test_a_refusal_is_one_line_and_writes_nothing(machine, capsys, words):
    assert run(words) == 2
    assert len(capsys.readouterr().err.splitlines()) == 1
    assert not machine.exists()


@pytest.mark.parametrize(
    ("upstreams", "written"),
    [
        (["a=9002", "b@west=/run/b.sock", " c@west:9003"], "a=9002 b@west=/run/b.sock c@west:9003"),
        (["a=/x\\"], '"a=/x\\\\"'),
        (["a=/\"$x'`%n#"], '"a=/\\"\\$x\'\\`%n#"'),
    ],
)
def test_upstreams_are_quoted_where_systemd_needs_it(machine, upstreams, written):
    assert run(["enable", "web", *(f"--upstream={it}" for it in upstreams)]) == 0
    assert (machine / "weft/services/web.env").read_text().splitlines()[0] == f"WEFT_UPSTREAM={written}"


def test_the_unit_reads_the_tags_metadata_and_checks_that_were_given(machine, monkeypatch):
    flags = ("--tag=a", "--tag=b", "--meta=team=it's us", "--meta=v=1", "--check-http=/up?a", "--check-grpc")
    assert run(["enable", "web", "--port=9001", *flags]) == 0
    for line in (machine / "weft/services/web.env").read_text().splitlines():
        monkeypatch.setenv(*" ".join(shlex.split(line)).split("=", 1))
    given = {}
    monkeypatch.setattr("weft_cli.commands.sidecar.run_instance", lambda *it: given.update(it[-1]))
    assert run(["sidecar", "--service", "web"]) == 0
    wanted = {"port": 9001, "tag": ("a", "b"), "meta": {"team": "it's us", "v": "1"}}
    wanted |= {"check_http": "/up?a", "check_grpc": "*"}
    assert {name: given[name] for name in wanted} == wanted


@pytest.mark.parametrize("server", ['a"]', "a\\", "\U0001f600", "[::1]:8501"], ids=ascii)
def test_the_agent_reads_the_servers_that_were_given(machine, server):
    assert run(["join", server, "--token-file", "f"]) == 0
    assert tomllib.loads((machine / "weft/agent.toml").read_text()) == {"server": [server]}


def test_the_agent_reads_the_datacenter_that_was_given(machine):
    assert run(["join", "s1", "--token-file", "f", "--datacenter", "west"]) == 0
    assert tomllib.loads((machine / "weft/agent.toml").read_text())["datacenter"] == "west"


def installed_in(folder: Path, monkeypatch) -> None:
    folder.mkdir()
    (folder / "weft").touch()
    monkeypatch.setattr(sys, "executable", str(folder / "python"))


def test_the_path_of_the_program_is_one_word_of_a_unit(machine, tmp_path, monkeypatch):
    installed_in(tmp_path / "my 100%n", monkeypatch)
    assert run(["enable", "web"]) == 0
    unit = (machine / "units/weft-service@.service").read_text()
    assert f'ExecStart="{tmp_path}/my 100%%n/weft" sidecar ' in unit


@pytest.mark.parametrize("folder", ["a\nUser=root", 'a"b', "a\\b"], ids=ascii)
def test_a_path_that_systemd_cannot_start_is_refused(machine, tmp_path, monkeypatch, capsys, folder):
    installed_in(tmp_path / folder, monkeypatch)
    assert run(["enable", "web"]) == 1
    assert "install Weft in" in capsys.readouterr().err
    assert not machine.exists()


def test_settings_that_do_not_start_are_taken_back(machine, monkeypatch, capsys):
    def start(unit):
        if (machine / "weft/services/web.token").read_text() == "wrong\n":
            raise EnvironmentProblem(f"{unit} does not start: ACL not found")

    monkeypatch.setattr(systemd, "start", start)
    monkeypatch.setattr(systemd, "stop", lambda *_: None)
    assert run(["enable", "web", "--token", "wrong"]) == 1
    assert capsys.readouterr().err.endswith("ACL not found; web is not enabled\n")
    assert list((machine / "weft/services").iterdir()) == []
    assert run(["enable", "web", "--port", "9001", "--token", "right"]) == 0
    assert run(["enable", "web", "--port", "9002", "--token", "wrong"]) == 1
    assert "WEFT_PORT=9001" in (machine / "weft/services/web.env").read_text()
    assert (machine / "weft/services/web.token").read_text() == "right\n"


def test_a_machine_that_has_not_joined_is_told_to_join(machine, monkeypatch, capsys):
    monkeypatch.setattr(enable, "state_of", lambda _: SimpleNamespace(is_enabled=False))
    assert run(["enable", "web", "--http-addr", f"127.0.0.1:{free_port()}"]) == 1
    assert "first run `weft join" in capsys.readouterr().err
    assert not machine.exists()


def test_a_running_sidecar_is_not_restarted_with_a_taken_port_or_a_weak_token(
    machine, monkeypatch, capsys, guarded
):
    with socket.create_server(("127.0.0.1", 0)) as own:
        command = ["enable", "web", "--http-addr", guarded.http, f"--upstream=a={own.getsockname()[1]}"]
        assert run([*command, "--token", MANAGEMENT]) == 0
        restarts = []
        monkeypatch.setattr(systemd, "start", restarts.append)
        monkeypatch.setattr(enable, "state_of", lambda _: SimpleNamespace(is_enabled=True, is_running=True))
        for mistake in (
            "--token=unknown",
            "--token=anonymous",
            f"--upstream=b={guarded.http.rpartition(':')[2]}",
        ):
            assert run([*command, mistake]) == 1
            assert capsys.readouterr().err.endswith("nothing has changed\n")
        assert not restarts
        assert run([*command, f"--upstream=b={free_port()}"]) == 0
    assert (machine / "weft/services/web.token").read_text() == f"{MANAGEMENT}\n"
