"""Tokens that are empty or odd, wherever they enter: one line that names the source, and never the token."""

import os
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from registry.identity.errors import TokenUnknown
from registry.identity.management import ManagementToken, extract_token
from weft.api_client.client import ApiClient
from weft.kernel.errors import ConfigError
from weft_cli.program import run

SECRET = b"5a0bbd0e-7c4d-4e0f"
ODD = {
    "a line more": SECRET + b"\nsecond",
    "a return": SECRET + b"\rsecond",
    "a space": SECRET + b" second",
    "no ASCII": SECRET + b"\xff\xfe",
    "UTF-8": SECRET + "é€".encode(),
    "a control character": SECRET + b"\x01\x7f",
    "NUL": SECRET + b"\x00",
}
REGISTRY = "the address of `registry`"
SERVER = (
    *("server", "--data-dir", "d", "--tls-ca", "weft-server-ca.pem"),
    *("--tls-cert", "dc1-server-a.pem", "--tls-key", "dc1-server-a-key.pem"),
)
AGENT = ("agent", "--data-dir", "d", "--server", REGISTRY, "--tls-ca", "a")
FILES = {
    "command": ("members", "--http-addr", REGISTRY, "--token-file"),
    "login": ("login", "--http-addr", REGISTRY, "--method", "m", "--bearer-token-file"),
    "server": (*SERVER, "--management-token-file"),
    "dev": ("dev", "--acl", "--management-token-file"),
    "DNS": (*SERVER, "--dns-token-file"),
    "agent": (*AGENT, "--agent-token-file"),
    "default": (*AGENT, "--default-token-file"),
    "definitions": (*AGENT, "--definitions-token-file"),
    "join": (*AGENT, "--join-token-file"),
}  # fmt: skip
Told = Callable[..., str]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """With what a server needs to come as far as its tokens."""
    found = tmp_path_factory.mktemp("tls")
    assert run(["tls", "ca", "create", "--dir", str(found)]) == 0
    assert run(["tls", "cert", "create", "--node", "a", "--dir", str(found)]) == 0
    return found


@pytest.fixture
def registry() -> Iterator[str]:
    """Where commands would send a token that they do not refuse. Nobody may connect."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()


@pytest.fixture
def told(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    folder: Path,
    registry: str,
) -> Told:
    """What a command says that must fail by wrong use, on one line."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.chdir(folder)

    def call(*arguments: str) -> str:
        assert run([registry if it == REGISTRY else it for it in arguments]) == 2
        captured = capsys.readouterr()
        said = captured.out + captured.err
        assert len(said.splitlines()) == 1
        assert SECRET.decode() not in said
        assert "second" not in said
        return said

    return call


def _written(folder: Path, content: bytes) -> str:
    path = folder / "the.token"
    path.touch(mode=0o600)
    path.write_bytes(content)
    return str(path)


@pytest.mark.parametrize("content", [b"", b" \n"])
@pytest.mark.parametrize("command", FILES)
def test_empty_token_file_error_names_file(told: Told, tmp_path: Path, command: str, content: bytes) -> None:
    path = _written(tmp_path, content)
    said = told(*FILES[command], path)
    assert path in said
    assert "is empty" in said


@pytest.mark.parametrize("odd", ODD)
@pytest.mark.parametrize("command", FILES)
def test_invalid_bytes_in_token_file_are_rejected_and_not_shown(
    told: Told, tmp_path: Path, command: str, odd: str
) -> None:
    path = _written(tmp_path, ODD[odd])
    said = told(*FILES[command], path)
    assert path in said
    assert ("a byte is not UTF-8" if odd == "no ASCII" else "must contain one token") in said


@pytest.mark.parametrize("odd", [it for it in ODD if it != "NUL"])
def test_invalid_token_in_option_or_variable_is_rejected(
    told: Told, monkeypatch: pytest.MonkeyPatch, odd: str
) -> None:
    text = os.fsdecode(ODD[odd])
    assert "--token" in told("members", "--http-addr", REGISTRY, "--token", text)
    assert "--join-token" in told(*AGENT, "--join-token", text)
    assert "--management-token" in told(*SERVER, "--management-token", text)
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", text)
    assert "CONSUL_HTTP_TOKEN" in told("members", "--http-addr", REGISTRY)


def test_empty_management_token_is_rejected(told: Told) -> None:
    assert "--management-token: is empty" in told(*SERVER, "--management-token", "")


@pytest.mark.parametrize("odd", ODD)
def test_api_client_rejects_malformed_token(registry: str, odd: str) -> None:
    with pytest.raises(ConfigError) as refusal:
        ApiClient(registry, ODD[odd].decode("latin-1"))
    assert SECRET.decode() not in str(refusal.value)


def test_whitespace_around_token_is_stripped(registry: str) -> None:
    """As a variable has it that was filled from a file."""
    assert ApiClient(registry, f" {SECRET.decode()}\r\n").token == SECRET.decode()


def test_joined_agent_accepts_empty_join_token_file(tmp_path: Path) -> None:
    """Its operator has removed the used token. It goes on to the next thing that is wrong."""
    from weft_cli.commands.agent import _join_token

    given = {"join_token": None, "join_token_file": Path(_written(tmp_path, b"")), "data_dir": tmp_path}
    with pytest.raises(ConfigError, match="is empty"):
        _join_token(given)
    (tmp_path / "membership.json").touch()
    assert _join_token(given) == ""


def test_request_with_malformed_token_gets_acl_not_found() -> None:
    for odd in ("a\r\nb", "a\udcffb", "a\x00", "a\u2028b"):
        for query, headers in (
            (odd, {}),
            ("", {"X-Consul-Token": odd}),
            ("", {"Authorization": f"Bearer {odd}"}),
        ):
            with pytest.raises(TokenUnknown, match="ACL not found"):
                extract_token(query, headers)


def test_redaction_placeholder_is_rejected_as_management_token() -> None:
    with pytest.raises(ConfigError, match="is a placeholder"):
        ManagementToken(r"\u003chidden\u003e")
