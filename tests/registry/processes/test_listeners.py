"""The API without TLS for containers, and on a Unix socket."""

import asyncio
import os
import socket
import stat
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from registry.agent.sync.callers import DownPolicy
from registry.agent.sync.server_client import Trust
from registry.catalog.tables.checks import CHECKS
from registry.identity.management import ManagementToken
from registry.local_services.scripts import ScriptPolicy
from registry.processes.agent import AgentProcess, AgentSettings, HttpsSettings
from registry.processes.listener_settings import ListenerSettings, SocketSettings
from registry.processes.server import Registry
from registry.processes.settings import AclSettings, ServerSettings
from tests.support.control_plane.local_agent import joined_agent
from tests.support.identity.pki import self_signed_pem
from tests.support.processes import free_port
from weft.kernel.errors import ConfigError, PortTaken
from weft.kernel.files import write_private
from weft_cli.program import run

TOKEN = "0d6a1f0e-5b8c-4f4e-9d59-7f3c2b1a9e77"
ROOT = {"X-Consul-Token": TOKEN}
PLAIN = ListenerSettings((("127.0.0.1", 0),), ("consul",))
REGISTER = "/v1/agent/service/register"
WEB = {"Name": "web", "Port": 80, "Check": {"TCP": "127.0.0.1:1", "Interval": "1h"}}
SCRIPT = {"Name": "script", "Args": ["true"], "Interval": "1h"}


@asynccontextmanager
async def server(*, allow: bool = False, port: int = 0, **more: Any) -> AsyncIterator[Registry]:
    acl = AclSettings(allow, ManagementToken(TOKEN))
    made = await Registry.start(ServerSettings(None, port, 0, "dc2", "s1", None, False, acl=acl, **more))
    try:
        yield made
    finally:
        await made.close()


@asynccontextmanager
async def process(role: str, folder: Path, **more: Any) -> AsyncIterator[Any]:
    """A server, or an agent before one. Its default token may do everything."""
    if role == "server":
        async with server(**more) as made:
            assert (await call(made.http, "/v1/agent/token/default", {"Token": TOKEN}, **ROOT))[0] == 200
            yield made
    else:
        known = {"tokens": {"default": TOKEN}, "has_lease": False, "datacenter": "dc2"}
        async with server() as behind, joined_agent(behind, folder / "a1", "a1", **known, **more) as made:
            yield made


async def call(where: str | Path, path: str, body: object = None, **headers: str) -> tuple[int, str]:
    is_socket = isinstance(where, Path)
    connector = aiohttp.UnixConnector(str(where)) if is_socket else None
    url, method = f"http://{'any.thing' if is_socket else where}{path}", "GET" if body is None else "PUT"
    async with (
        aiohttp.ClientSession(connector=connector) as http,
        http.request(method, url, json=body, headers=headers) as answer,
    ):
        return answer.status, await answer.text()


@pytest.fixture
def file() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # a socket's path is short
        yield Path(folder, "http.sock")


both = pytest.mark.parametrize("role", ["server", "agent"])


async def test_remote_https_client_gets_no_default_token(tmp_path: Path, monkeypatch) -> None:
    files = tmp_path / "agent.pem", tmp_path / "agent-key.pem"
    for path, pem in zip(files, self_signed_pem(), strict=True):
        write_private(path, pem)
    monkeypatch.setattr("registry.api.http.origin.is_loopback", lambda address: address == "127.0.0.1")

    async def status(source: str, path: str, **headers: str) -> int:
        connector = aiohttp.TCPConnector(ssl=False, local_addr=(source, 0))
        async with (
            aiohttp.ClientSession(connector=connector) as http,
            http.get(f"https://{agent.https}{path}", headers=headers) as answer,
        ):
            return answer.status

    async with process("agent", tmp_path, https=HttpsSettings(0, *files)) as agent:
        await call(agent.http, "/v1/kv/a", 1)
        for path in ("/v1/kv/a", "/v1/agent/self") * 3:  # a repeated read may be remembered
            assert await status("127.0.0.1", path) == 200
            assert await status("127.0.0.2", path) == 403
        assert await status("127.0.0.2", "/v1/kv/a", Authorization=f"Bearer {TOKEN}") == 200
        assert await status("127.0.0.2", f"/v1/kv/a?token={TOKEN}") == 200


@both
async def test_plain_http_client_is_treated_as_remote(role: str, tmp_path: Path) -> None:
    async with process(role, tmp_path, listeners=PLAIN, scripts=ScriptPolicy.ALL) as it:
        at = it.ready_info()["plain_http"]
        assert (await call(it.http, "/v1/kv/a", 1))[0] == 200
        for _ in range(3):  # the loopback listener's remembered reads serve nobody else
            assert (await call(it.http, "/v1/kv/a", Host="localhost"))[0] == 200
            assert (await call(at, "/v1/kv/a", Host="localhost"))[0] == 403
        for path, body in (
            ("/v1/kv/a", 2),
            (REGISTER, WEB),
            ("/v1/agent/self", None),
            ("/v1/kv/a?token=", None),
        ):
            assert (await call(at, path, body, Host="consul:8500"))[0] == 403, path
        assert (await call(at, f"/v1/kv/a?token={TOKEN}", Host="consul:8500"))[0] == 200
        assert (await call(at, "/v1/kv/a", Authorization=f"Bearer {TOKEN}"))[0] == 200
        assert (await call(at, "/v1/status/leader", **{"X-Consul-Token": "unknown"}))[0] == 200

        assert (await call(at, REGISTER, WEB, **ROOT))[0] == 200
        (check,) = (row for row in it.agent.checks() if row.service_id == "web")
        assert check.from_elsewhere
        for path, body in (("/v1/agent/check/register", SCRIPT), (REGISTER, {"Name": "x", "Check": SCRIPT})):
            status, text = await call(at, path, body, **ROOT)
            assert (status, "Scripts are disabled" in text) == (400, True)
            assert (await call(it.http, path, body))[0] == 200


async def test_health_check_registered_via_agent_plain_http_port_is_marked_remote(tmp_path: Path) -> None:
    async with server() as behind, joined_agent(behind, tmp_path, "a1", listeners=PLAIN) as agent:
        check = {"CheckID": "c", "Name": "c", "Definition": WEB["Check"]}
        body = {"Node": "far", "Address": "10.0.0.9", "Check": check}
        assert (await call(agent.listeners.plain[0], "/v1/catalog/register", body, **ROOT))[0] == 200
        assert behind.log.view()[CHECKS].get(("far", "c")).from_elsewhere


async def test_plain_http_rejects_unknown_hosts_and_origins() -> None:
    async with server(listeners=PLAIN) as it:
        for headers, expected in (
            ({"Host": "consul:8500"}, 200),
            ({"Host": "CONSUL."}, 200),
            ({"Host": "172.17.0.1:8500"}, 200),
            ({"Host": "[fd00::1]:8500"}, 200),
            ({"Host": "consul:8500", "Origin": "http://consul:8500"}, 200),
            ({"Host": "other.example"}, 403),
            ({"Host": "consul.example"}, 403),
            ({"Host": "consul:8500", "Origin": "http://other.example"}, 403),
            ({"Host": "consul:8500", "Origin": "http://127.0.0.1"}, 403),
            ({"Host": "consul:8500", "Sec-Fetch-Site": "cross-site"}, 403),
        ):
            assert (await call(it.listeners.plain[0], "/v1/kv/a", 1, **ROOT, **headers))[0] == expected, (
                headers
            )
        assert (await call(it.http, "/v1/status/leader", Host="consul"))[0] == 403


async def test_request_with_empty_host_header_is_accepted() -> None:
    """Nomad gives a Connect-native task such a relay."""
    async with server() as it:
        reader, writer = await asyncio.open_connection(*it.http.split(":"))
        writer.write(b"GET /v1/status/leader HTTP/1.1\r\nHost: \r\nConnection: close\r\n\r\n")
        answer = await reader.read()
        writer.close()
        await writer.wait_closed()
        assert answer.startswith(b"HTTP/1.1 200")


async def test_shared_port_distinguishes_local_clients_from_containers() -> None:
    port = free_port()
    async with server(port=port, listeners=ListenerSettings((("127.0.0.1", port),), ("consul",))) as it:
        await call(it.http, "/v1/agent/token/default", {"Token": TOKEN}, **ROOT)
        assert (await call(it.http, "/v1/kv/a", 1))[0] == 200
        assert (await call(it.http, "/v1/kv/a", 1, Host="consul"))[0] == 403
        assert (await call(it.http, "/v1/kv/a", 1, Host="consul", **ROOT))[0] == 200
        assert (await call(it.http, "/v1/kv/a", 1, Host="other.example", **ROOT))[0] == 403


@pytest.mark.parametrize("down", [DownPolicy.EXTEND_CACHE, DownPolicy.ASYNC_CACHE])
async def test_agent_serves_plain_http_only_under_default_deny_acls(down: DownPolicy, tmp_path: Path) -> None:
    port = free_port()
    where = (tmp_path, (f"http://127.0.0.1:{port}",), Trust(None, ""), "dc2", "a1", "127.0.0.1", "127.0.0.1")
    agent = await AgentProcess.start(
        AgentSettings(*where, 0, None, 3600.0, listeners=PLAIN, down_policy=down)
    )
    at = agent.listeners.plain[0]

    async def until(path: str, body: object, status: int, text: str = "") -> None:
        async with asyncio.timeout(20):
            while not ((found := await call(at, path, body, **ROOT))[0] == status and text in found[1]):
                assert status == 200 or path.startswith("/v1/agent/") or found[0] != 200
                await asyncio.sleep(0.05)

    try:
        assert await call(at, REGISTER, WEB, **ROOT) == (500, "No known Consul servers")
        async with server(port=port):
            await until("/v1/kv/a", 1, 200)
        async with server(port=port, allow=True):
            await until("/v1/kv/a", 1, 403, "deny by default")
            await until("/v1/agent/services", None, 403, "deny by default")
    finally:
        await agent.close()


@both
async def test_unix_socket_client_is_treated_as_local(
    role: str, tmp_path: Path, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(str(file))
    wanted = ListenerSettings(socket=SocketSettings(file, 0o640, -1, os.getgid()))
    async with process(role, tmp_path, listeners=wanted) as it:
        assert stat.S_IMODE((await asyncio.to_thread(file.stat)).st_mode) == 0o640
        assert (await call(file, REGISTER, WEB))[0] == 200
        assert not any(row.from_elsewhere for row in it.agent.checks())
        assert (await call(file, "/v1/kv/a", 1, Origin="http://any.thing"))[0] == 403
        monkeypatch.setenv("CONSUL_HTTP_ADDR", f"unix://{file}")
        assert await asyncio.to_thread(run, ["kv", "put", "a", "by-socket"]) == 0
        assert await call(file, "/v1/kv/a?raw") == (200, "by-socket")
    assert not await asyncio.to_thread(file.exists)


async def test_socket_in_use_or_regular_file_is_not_replaced(file: Path) -> None:
    async def start(path: Path) -> None:
        async with server(listeners=ListenerSettings(socket=SocketSettings(path))):
            pass

    async with server(listeners=ListenerSettings(socket=SocketSettings(file))):
        with pytest.raises(PortTaken, match="another process listens"):
            await start(file)
        assert (await call(file, "/v1/status/leader"))[0] == 200
    await asyncio.to_thread(file.write_text, "mine")
    with pytest.raises(PortTaken, match="another file"):
        await start(file)
    assert await asyncio.to_thread(file.read_text) == "mine"
    with pytest.raises(ConfigError, match="at most 107 bytes"):
        await start(file.with_name("x" * 200))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("agent --plain-http-address consul", "for a name, use --plain-http-host"),
        ("agent --plain-http-address 127.0.0.2:70000", "must be IP or IP:PORT"),
        ("agent --plain-http-host consul", "requires --plain-http-address"),
        ("agent --plain-http-address ::1 --plain-http-host consul:8500", "without a port"),
        ("agent --plain-http-address [::1]:1 --acl-down-policy allow", "omit --acl-down-policy allow"),
        ("server --init --plain-http-address 127.0.0.2 --acl-default-policy allow", "deny by default"),
        ("agent --http-socket s --http-socket-mode 999", "octal"),
        ("agent --http-socket s --http-socket-owner :no-such-group", "no user or group"),
        ("agent --http-socket unix:///s", "without unix://"),
        ("agent --http-socket-mode 0666", "require --http-socket"),
        ('agent client_addr = "0.0.0.0"', "plain_http_address"),
        ('agent addresses.http = "unix:///s"', "http_socket"),
        ('server unix_sockets.mode = "0666"', "http_socket_mode"),
    ],
)
def test_invalid_listener_settings_are_rejected_with_fix_hint(
    arguments: str, message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    command, _, rest = arguments.partition(" ")
    if not rest.startswith("--"):
        (tmp_path / "weft.toml").write_text(rest)
        rest = f"--config-file {tmp_path}/weft.toml"
    servers = ["--server", "127.0.0.1:1"] if command == "agent" else []
    assert run([command, "--data-dir", str(tmp_path / "data"), *servers, *rest.split()]) != 0
    assert message in capsys.readouterr().err
