"""`weft join` keeps the operator's settings, and says "has joined" only of a node that is alive."""

import asyncio
import tomllib
from pathlib import Path

import pytest

from registry.identity.join_text import JoinText
from tests.support.control_plane.registry import running_registry
from tests.support.identity.foreign_tls_server import Stranger
from tests.support.processes import free_port
from tests.weft_cli.commands.fake_systemd import FakeSystemd
from weft.api_client.client import ApiClient
from weft.kernel.errors import EnvironmentProblem
from weft_cli.commands import join
from weft_cli.program import run
from weft_cli.units import systemd

TEXT = str(JoinText("0" * 16, "s" * 43, (b"p" * 32,)))


@pytest.fixture
def units(monkeypatch):
    return FakeSystemd(monkeypatch)


@pytest.fixture
def answers(units, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[dict[str, str]]:
    """What the agent of a machine that has joined before will say, in order."""
    said: list[dict[str, str]] = []
    monkeypatch.setattr(join, "TOKEN_FILE", tmp_path / "join-token")
    monkeypatch.setattr(join, "SETTINGS_FILE", tmp_path / "agent.toml")
    monkeypatch.setattr(join.join_server, "SETTINGS_FILE", tmp_path / "server.toml")
    monkeypatch.setattr(join, "POLL_S", 0)
    for name in ("require_runnable", "install"):
        monkeypatch.setattr(systemd, name, lambda *_: None)
    monkeypatch.setattr(ApiClient, "get", lambda *_: {"Reason": "why", "Remedy": "how", **said.pop(0)})
    systemd.write(join.TOKEN_FILE, TEXT)
    return said


def test_changing_servers_needs_no_token_and_keeps_other_settings(answers, capsys) -> None:
    join.SETTINGS_FILE.write_text('server = ["old"]\nhttp_port = 8510\nenable_script_checks = true\n')
    answers += [{"State": "no server"}, {"State": "joining"}, {"State": "joined"}]
    new = f"127.0.0.1:{free_port()}"
    assert run(["join", new]) == 0
    assert not answers
    assert "has joined" in capsys.readouterr().out
    settings = tomllib.loads(join.SETTINGS_FILE.read_text())
    assert settings == {"server": [new], "http_port": 8510, "enable_script_checks": True}


def test_ephemeral_stays_until_it_is_turned_off(answers, capsys, monkeypatch):
    monkeypatch.setattr(join, "_warn_of_wrong_servers", lambda *_: None)
    for flags, setting in (["--ephemeral"], True), ([], True), (["--no-ephemeral"], None):
        answers[:] = [{"State": "joined"}] * 3
        assert run(["join", "127.0.0.1", *flags]) == 0
        assert tomllib.loads(join.SETTINGS_FILE.read_text()).get("ephemeral") is setting
    assert run(["join", "127.0.0.1", "--as-server", "--ephemeral"]) == 2
    assert "a server cannot be ephemeral" in capsys.readouterr().err


async def test_join_warns_about_each_unreachable_or_untrusted_server_address(answers, capsys) -> None:
    answers.append({"State": "joined"})
    async with running_registry() as client, Stranger().running() as stranger:
        closed = f"127.0.0.1:{free_port()}"
        assert await asyncio.to_thread(run, ["join", closed, client.url(""), stranger.address]) == 0
    first, second = (it for it in capsys.readouterr().err.splitlines() if it.startswith("warning:"))
    assert f"{closed} does not answer" in first
    assert f"{stranger.address} lacks the root certificate" in second
    assert stranger.heard == b""


@pytest.mark.parametrize(("servers", "warnings"), [(1, 0), (2, 2)])
def test_first_join_probes_servers_only_if_several_are_given(answers, capsys, servers, warnings) -> None:
    answers.append({"State": "joined"})
    token = join.TOKEN_FILE.rename(join.TOKEN_FILE.with_name("agents.join"))
    closed = [f"127.0.0.1:{free_port()}" for _ in range(servers)]
    assert run(["join", *closed, "--token-file", str(token)]) == 0
    assert capsys.readouterr().err.count("warning:") == warnings


@pytest.mark.parametrize("state", ["removed", "no server"])
def test_join_fails_with_reason_if_node_is_not_alive(answers, capsys, monkeypatch, state) -> None:
    monkeypatch.setattr(join, "ALIVE_S", 0)
    answers.append({"State": state})
    assert run(["join", "new"]) == 1
    out, err = capsys.readouterr()
    assert not out
    assert err.endswith("this machine has not joined: why; how\n")


def test_the_first_join_needs_a_token(answers) -> None:
    join.TOKEN_FILE.unlink()
    assert run(["join", "new"]) == 2


def test_join_rejects_new_node_name_on_already_joined_machine(answers, units, capsys) -> None:
    units.running.add(join.AGENT)
    join.SETTINGS_FILE.write_text('server = ["old"]\n')
    answers.append({"State": "joined", "Node": "vm1"})
    assert run(["join", "old", "--node-name", "vm2"]) == 2
    assert "has joined as vm1" in capsys.readouterr().err
    assert join.SETTINGS_FILE.read_text() == 'server = ["old"]\n'


def test_settings_are_rolled_back_if_agent_fails_to_start(answers, units) -> None:
    started = []

    def start(*_):
        started.append(join.SETTINGS_FILE.read_text())
        if len(started) == 1:
            raise EnvironmentProblem("it does not start")

    units.on_start = start
    join.SETTINGS_FILE.write_text('server = ["old"]\n')
    assert run(["join", "old", "--datacenter", "other"]) == 1
    assert started == ['server = ["old"]\ndatacenter = "other"\n', 'server = ["old"]\n']


@pytest.mark.parametrize(("state", "jobs"), [("joined", []), ("no server", []), ("expired", ["restart"])])
def test_repeated_join_restarts_agent_only_if_it_cannot_recover(answers, units, capsys, state, jobs):
    answers += [{"State": it} for it in ("joined", state, "joined")]
    command = ["join", f"127.0.0.1:{free_port()}"]
    assert run([*command, "--node-name=vm1"]) == run(command) == 0
    assert units.jobs[1:] == jobs
    assert capsys.readouterr().out.count("unchanged") == (not jobs)
