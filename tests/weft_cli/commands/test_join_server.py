"""`weft join --init` and `--as-server` start only on an unused machine, and leave nothing if they fail."""

import json
import os
import socket
import tomllib

import pytest

from registry.identity.join_text import JoinText, ServerJoinText
from registry.processes.cluster_init import load_managed_keys
from tests.weft_cli.commands.fake_systemd import FakeSystemd
from weft.kernel.errors import EnvironmentProblem
from weft_cli.commands import join, join_server
from weft_cli.program import run
from weft_cli.units import systemd

AGENTS = JoinText("0" * 16, "s" * 43, (b"p" * 32,))
SERVERS = ServerJoinText(AGENTS, ("127.0.0.1:8501",))


@pytest.fixture(autouse=True)
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(join_server, "SETTINGS_FILE", tmp_path / "etc/server.toml")
    monkeypatch.setattr(join_server, "JOIN_FILE", tmp_path / "etc/server/servers.join")
    monkeypatch.setattr(join_server, "STATE", (tmp_path / "link", tmp_path / "state"))
    monkeypatch.setattr(join, "SETTINGS_FILE", tmp_path / "etc/agent.toml")
    monkeypatch.setattr(join, "TOKEN_FILE", tmp_path / "etc/join-token")
    for name in ("require_runnable", "install"):
        monkeypatch.setattr(systemd, name, lambda *_: None)
    return FakeSystemd(monkeypatch)


def join_by_pipe(token, *flags):
    read, write = os.pipe()
    with os.fdopen(read):
        with os.fdopen(write, "w") as pipe:
            print(token, file=pipe)
        return run(["join", "127.0.0.1", f"--token-file=/proc/self/fd/{read}", *flags])


def test_joining_server_binds_address_that_reaches_first_server_and_needs_no_agent(capsys):
    assert join_by_pipe(SERVERS, "--as-server", "--node-name=s2") == 0
    assert tomllib.loads(join_server.SETTINGS_FILE.read_text()) == {"bind": "127.0.0.1", "node_name": "s2"}
    assert join_server.JOIN_FILE.stat().st_mode & 0o777 == 0o600
    assert join_by_pipe(AGENTS) == 2
    assert "server is also its agent" in capsys.readouterr().err


@pytest.mark.parametrize(
    "left", ["state/log", "etc/server.toml", "etc/agent.toml", "etc/server/servers.join"]
)
def test_server_setup_refuses_machine_with_existing_state(tmp_path, left):
    systemd.write(tmp_path / left, "old")
    assert run(["join", "--init", "127.0.0.1"]) == 2
    assert join_by_pipe(SERVERS, "--as-server") == 2
    assert [it.read_text() for it in tmp_path.rglob("*") if it.is_file()] == ["old"]


@pytest.mark.parametrize(
    ("token", "flags", "advice"),
    [
        (AGENTS, ["--as-server"], "not a server join token"),
        ("", ["--as-server"], "not a server join token"),
        (SERVERS, [], "add --as-server"),
        ("{\n}", [], "add --as-server"),
    ],
)
def test_wrong_kind_of_join_token_gets_hint(capsys, token, flags, advice):
    assert join_by_pipe(token, *flags) == 2
    assert advice in capsys.readouterr().err


def test_keys_are_removed_if_server_fails_to_start(tmp_path, machine):
    def start():
        systemd.write(tmp_path / "state/keys/operator.key", "secret")
        raise EnvironmentProblem("a port is taken")

    machine.on_start = start
    assert join_by_pipe(SERVERS, "--as-server") == 1
    assert list(tmp_path.iterdir()) == []


def test_repeated_server_join_is_idempotent_and_rejects_other_settings(machine, tmp_path, capsys):
    command = ["join", "--init", "127.0.0.1"]
    assert run(command) == 0
    keys = load_managed_keys(
        tmp_path / "link", "dc1", "127.0.0.1:8300", ["127.0.0.1"], init=True, join_file=None
    )
    assert run(command) == join_by_pipe(keys.servers_file.read_text(), "--as-server") == 0
    assert run(["join", "--init", "127.0.0.2"]) == run([*command, "--datacenter=west"]) == 2
    assert join_by_pipe(SERVERS, "--as-server") == 2
    out, err = capsys.readouterr()
    assert (out.count("unchanged"), len(machine.jobs)) == (2, 1)
    assert all(it in err for it in ('bind = "127.0.0.1"', 'datacenter = "dc1"', "another cluster"))


def test_joined_server_accepts_the_datacenter_that_it_has_learnt_and_its_name_as_typed(tmp_path, capsys):
    keys = load_managed_keys(
        tmp_path / "first", "east", "127.0.0.1:8300", ["127.0.0.1"], init=True, join_file=None
    )
    secrets = keys.servers_file.read_text()
    flags = ["--as-server", "--node-name=S2.corp"]
    assert join_by_pipe(secrets, *flags) == 0
    assert tomllib.loads(join_server.SETTINGS_FILE.read_text())["node_name"] == "s2-corp"
    systemd.write(tmp_path / "link/keys/servers.join", secrets)
    assert join_by_pipe(secrets, *flags, "--datacenter=east") == 0
    assert join_by_pipe(secrets, *flags, "--datacenter=dc1") == 2
    assert 'datacenter = "east"' in capsys.readouterr().err


def test_join_init_warns_if_hostname_resolves_to_loopback(monkeypatch, capsys):
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, port, **how: resolve("127.0.1.1", port, **how))
    assert run(["join", "--init", "s1"]) == 0
    assert "can reach a server at s1, which is 127.0.1.1" in capsys.readouterr().err


def test_shared_ca_certificate_is_world_readable_but_token_is_not(tmp_path):
    keys = load_managed_keys(
        tmp_path / "data", "dc1", "127.0.0.1:8300", ["127.0.0.1"], init=True, join_file=None
    )
    keys.services_file.write_text("secret")
    keys.copy_to_shared_dir(tmp_path)
    assert [(tmp_path / it).stat().st_mode & 0o777 for it in ("ca.pem", "services.token")] == [0o644, 0o600]


@pytest.mark.parametrize("is_first", [True, False])
def test_server_setup_prints_its_address_as_json(capsys, is_first):
    if is_first:
        assert run(["join", "--init", "127.0.0.1", "--format=json"]) == 0
    else:
        assert join_by_pipe(SERVERS, "--as-server", "--format=json") == 0
    assert json.loads(capsys.readouterr().out) == {"Changed": True, "Role": "server", "Address": "127.0.0.1"}
