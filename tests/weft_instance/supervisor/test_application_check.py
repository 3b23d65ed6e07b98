"""How `weft run` judges an application, and the options that say how."""

import asyncio
import errno
import socket
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import AsyncMock

import grpc
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc

from tests.support.faults.shortage import no_descriptors
from tests.support.processes import free_port
from weft.host.listening import listeners
from weft_cli import program
from weft_cli.options.instance import build_checks
from weft_instance.supervisor import application_check
from weft_instance.supervisor.application_check import Checks, check, exposed_addresses


def listening(host, **how):
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, free_port()), family=family, **how)
    except OSError, ValueError:
        pytest.skip(f"this machine has no {host}")


@pytest.mark.parametrize(
    ("bound", "is_dual_stack", "host"),
    [
        ("127.0.0.1", False, "127.0.0.1"),
        ("0.0.0.0", False, "127.0.0.1"),
        ("::", True, "127.0.0.1"),
        ("::ffff:127.0.0.1", True, "127.0.0.1"),
        ("::", False, "::1"),
        ("::1", False, "::1"),
    ],
)
async def test_port_check_detects_listener_without_connecting(bound, is_dual_stack, host):
    with listening(bound, dualstack_ipv6=is_dual_stack) as server:
        verdict = await check(server.getsockname()[1], Checks())
        assert (verdict.is_healthy, verdict.host) == (True, host)
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


async def test_check_falls_back_to_connect_if_kernel_lists_no_listener(monkeypatch):
    monkeypatch.setattr(application_check, "listeners", lambda _port: [])
    with listening("127.0.0.1") as server:
        port = server.getsockname()[1]
        assert (await check(port, Checks())).is_healthy
    assert not (await check(port, Checks())).is_healthy


@pytest.mark.parametrize(
    ("bound", "shown"),
    [("0.0.0.0", "0.0.0.0"), ("::", "[::]"), ("127.0.0.1", ""), ("127.0.0.2", ""), ("::1", "")],
)
def test_only_own_listener_beyond_loopback_is_exposed(bound, shown):
    with listening(bound) as server:
        port = server.getsockname()[1]
        assert exposed_addresses([port]) == ((f"{shown}:{port}",) if shown else ())
        assert not exposed_addresses([port], frozenset(it.inode for it in listeners(port)))


async def test_listener_on_other_address_is_reported():
    with listening("127.0.0.2") as server:
        verdict = await check(server.getsockname()[1], Checks())
    assert not verdict.is_healthy
    assert "listens on 127.0.0.2:" in verdict.note


@pytest.mark.invariant("ejection")
async def test_app_with_full_backlog_is_healthy():
    with listening("127.0.0.1", backlog=0) as server, socket.create_connection(server.getsockname()):
        assert all(it.is_full for it in listeners(server.getsockname()[1]))
        assert (await check(server.getsockname()[1], Checks())).is_healthy


@pytest.mark.parametrize(
    ("response", "is_well", "note"),
    [
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", True, "200"),
        (b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.0 204 No Content\r\n\r\n", True, "204"),
        (b"HTTP/1.1 503 Busy\r\n\r\n", False, "503"),
        (b"HTTP/1.1 302 Found\r\nLocation: /login\r\n\r\n", False, "302"),
        (b"-ERR\r\n\r\n", False, "the response is not HTTP/1.1"),
        (b"", False, "no response on the connection"),
    ],
)
async def test_an_http_check_passes_on_2xx(response, is_well, note):
    async def answer(reader, writer):
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"GET /ready HTTP/1.1\r\n")
        writer.write(response)
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", port := free_port()):
        with listening("127.0.0.1") as main:
            verdict = await check(main.getsockname()[1], Checks("/ready", port))
    assert (verdict.is_healthy, verdict.note) == (is_well, f"GET /ready: {note}")


async def test_grpc_health_check_targets_whole_server_or_named_service():
    states = health.HealthServicer()
    states.set("shop", health_pb2.HealthCheckResponse.NOT_SERVING)
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads)
        health_pb2_grpc.add_HealthServicer_to_server(states, server)
        port = server.add_insecure_port(f"127.0.0.1:{free_port()}")
        server.start()
        try:
            found = [await check(port, Checks(grpc_service=it)) for it in ("", "shop", "other")]
        finally:
            server.stop(None).wait()
    assert [it.is_healthy for it in found] == [True, False, False]
    assert [it.note.split()[-1] for it in found] == ["SERVING", "NOT_SERVING", "NOT_FOUND"]


@pytest.mark.parametrize("checks", [Checks("/"), Checks(grpc_service="")])
async def test_check_that_gets_no_answer_in_time_may_be_due_to_load(checks):
    with listening("127.0.0.1") as server:
        verdict = await check(server.getsockname()[1], checks)
    assert (verdict.is_healthy, verdict.failure.is_due_to_load(is_busy=True)) == (False, True)


@pytest.mark.parametrize(
    ("text", "wanted"),
    [("/a?b=1", ("/a?b=1", 0)), (":81/a", ("/a", 81)), ("http://localhost:81", ("/", 81))],
)
def test_check_http_accepts_path_with_optional_port(text, wanted):
    assert build_checks({"port": 1, "check_http": text}) == Checks(*wanted)


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("run --service a --port 1 --port 2 -- true", "--port is given more than once"),
        ("sidecar --service a --port 1 --port 2", "--port is given more than once"),
        ("enable a --port 1 --port 2", "--port is given more than once"),
        ("gateway egress --port 1 --port 2", "--port is given more than once"),
        ("services register --name a --port 1 --port 2", "--port is given more than once"),
        ("run --service a --port 1 --upstream b=1 -- true", "port 1 is given twice"),
        ("run --service a --check-grpc -- true", "need --port"),
        ("run --service a --port 1 --check-http ready -- true", "must be /PATH"),
        ("run --service a --meta b -- true", "must be KEY=VALUE"),
        ("run --service a --stop-signal END -- true", "is not a valid signal"),
        ("run --service a --stop-timeout nan -- true", "--stop-timeout"),
        ("sidecar --credential f --check-grpc", "requires --service"),
    ],
)
def test_invalid_usage_gives_one_line_error(words, cause, capsys, monkeypatch):
    monkeypatch.setenv("WEFT_HTTP_ADDR", f"127.0.0.1:{free_port()}")
    monkeypatch.setattr("weft.telemetry.logs.configure", lambda *_, **__: None)
    assert program.run(words.split()) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert cause in line


async def test_supervisor_without_descriptors_gives_no_verdict():
    with socket.create_server(("127.0.0.1", 0)) as application:
        port = application.getsockname()[1]
        with no_descriptors(), pytest.raises(OSError, match="Too many open files"):
            await check(port, Checks())


@pytest.mark.parametrize("checks", [Checks("/"), Checks(grpc_service="")])
async def test_check_without_buffers_gives_no_verdict(checks, monkeypatch):
    error = OSError(errno.ENOBUFS, "no buffers")
    monkeypatch.setattr(application_check.dialling, "open_connection", AsyncMock(side_effect=error))
    with socket.create_server(("127.0.0.1", 0)) as application, pytest.raises(OSError, match="no buffers"):
        await check(application.getsockname()[1], checks)
