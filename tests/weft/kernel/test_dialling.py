"""The addresses of a name race (RFC 8305), on asyncio's loop and on uvloop."""

import asyncio
import gc
import os
import socket
import ssl
import threading
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest
import uvloop

from tests.support.faults.multi_address_hosts import CLOSED, LIVE, NAME, SILENT, resolve, silent
from tests.support.processes import open_files
from weft.kernel import dialling

Run = Callable[[Coroutine[Any, Any, Any]], Any]
PATIENCE_S = 20


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Iterator[Run]:
    with asyncio.Runner(loop_factory=request.param) as runner:
        runner.get_loop()
        yield lambda work: runner.run(asyncio.wait_for(work, PATIENCE_S))


@pytest.fixture
def port() -> Iterator[int]:
    """Open at LIVE, silent at SILENT and closed at CLOSED."""
    with socket.create_server((LIVE, 0)) as live, silent(live.getsockname()[1]) as port:
        yield port


def record_sockets(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Collects the sockets that this thread makes from now on, named as in `open_files`."""
    made, thread, create = set(), threading.get_ident(), socket.socket.__init__

    def create_and_record(new: socket.socket, *more: Any, **named: Any) -> None:
        create(new, *more, **named)
        if threading.get_ident() == thread:
            made.add(f"socket:[{os.fstat(new.fileno()).st_ino}]")

    monkeypatch.setattr(socket.socket, "__init__", create_and_record)
    return made


async def reached(host: str, port: int, **tls: Any) -> str:
    transport, _ = await dialling.create_connection(asyncio.Protocol, host, port, **tls)
    try:
        assert transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        return transport.get_extra_info("peername")[0]
    finally:
        transport.abort()
        await asyncio.sleep(0.01)


@pytest.mark.parametrize("addresses", [(SILENT, LIVE), (CLOSED, SILENT, LIVE), (LIVE, SILENT), (LIVE,)])
def test_first_successful_connection_is_used_and_other_sockets_are_closed(
    run: Run, port: int, monkeypatch: pytest.MonkeyPatch, addresses: tuple[str, ...]
) -> None:
    resolve(monkeypatch, *addresses)
    made = record_sockets(monkeypatch)
    assert run(reached(NAME, port)) == LIVE
    assert made
    assert made.isdisjoint(open_files())


def test_an_ip_address_is_not_looked_up(run: Run, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(dialling, "start_connection")
    assert run(reached(LIVE, port)) == LIVE


@pytest.mark.parametrize("addresses", [(CLOSED,), (CLOSED, "127.0.0.4")])
def test_connection_is_refused_when_all_addresses_refuse(
    run: Run, port: int, monkeypatch: pytest.MonkeyPatch, addresses: tuple[str, ...]
) -> None:
    resolve(monkeypatch, *addresses)
    with pytest.raises(ConnectionRefusedError, match="Connection refused"):
        run(reached(NAME, port))


def test_connection_refused_takes_precedence_over_unsupported_family(run: Run, port: int) -> None:
    """As with `localhost` on a machine without IPv6."""
    (closed,) = socket.getaddrinfo(CLOSED, port, type=socket.SOCK_STREAM)
    unsupported = (socket.AF_UNSPEC, *closed[1:])
    with pytest.raises(ConnectionRefusedError):
        run(reached(NAME, port, among=[unsupported, closed]))


def test_malformed_server_name_does_not_leak_socket(
    run: Run, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve(monkeypatch, LIVE)
    made = record_sockets(monkeypatch)
    with pytest.raises(UnicodeError):
        run(reached(NAME, port, ssl=ssl.create_default_context(), server_hostname="x" * 64))
    assert made
    assert made.isdisjoint(open_files())


def test_immediately_aborted_connection_does_not_close_reused_file_descriptor(
    run: Run, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Leaving(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            transport.abort()

    resolve(monkeypatch, LIVE)
    kept = [run(dialling.create_connection(Leaving, NAME, port))]
    run(asyncio.sleep(0.01))
    with socket.socket() as heir:  # of the descriptor's number
        kept.clear()
        gc.collect()
        assert heir.getsockname() == ("0.0.0.0", 0)


def test_cancellation_at_any_step_propagates_and_leaks_no_socket(
    run: Run, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve(monkeypatch, SILENT, SILENT, LIVE)
    monkeypatch.setattr(dialling, "HEAD_START_S", 1e-9)

    async def ended_within(steps: int) -> bool:
        task = asyncio.ensure_future(dialling.create_connection(asyncio.Protocol, NAME, port))
        for _ in range(steps):
            await asyncio.sleep(0)
        if ended := not task.cancel():
            task.result()[0].abort()
        await asyncio.wait([task])
        await asyncio.sleep(0.005)
        assert ended or task.cancelled()
        return ended

    async def look_up(host: str, port: int, **named: Any) -> list[Any]:  # no thread, so that steps repeat
        return socket.getaddrinfo(host, port, **named)

    async def cancel_at_each_step() -> None:
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
        made = record_sockets(monkeypatch)
        for steps in range(100):
            ended = await ended_within(steps)
            assert made.isdisjoint(open_files())
            if ended:
                assert made
                return
        pytest.fail("no attempt came to its end")

    run(cancel_at_each_step())
