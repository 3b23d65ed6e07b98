"""The file of a Unix upstream lasts as long as any process serves it."""

import asyncio
import contextlib
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from sidecar.config.traffic import Address
from sidecar.lifecycle.sockets import Sockets
from sidecar.proxy.listener import Listener


class Greeting(asyncio.Protocol):
    def connection_made(self, transport) -> None:
        transport.write(b"hello")
        transport.close()


@pytest.fixture
def address(tmp_path_factory: pytest.TempPathFactory) -> Address:
    """Its path is as long as a socket's may be."""
    base = tmp_path_factory.mktemp("s")
    (folder := base / ("d" * (96 - len(str(base))))).mkdir()
    return Address(path=str(folder / "shop.sock"), mode=0o660)


@pytest.fixture
def old(address: Address) -> Iterator[Sockets]:
    with contextlib.closing(Sockets()) as sockets:
        sockets.get_or_bind(address)
        yield sockets


def successor_of(old: Sockets) -> Sockets:
    return Sockets(inherited=[(name, bound.dup()) for name, bound in old])


def file_of(address: Address) -> Path:
    return Path(address.path)


def files(address: Address) -> list[str]:
    return [path.name for path in file_of(address).parent.iterdir()]


def connect(path: str) -> socket.socket:
    caller = socket.socket(socket.AF_UNIX)
    caller.setblocking(False)
    assert caller.connect_ex(path) == 0
    return caller


async def assert_served(sockets: Sockets, address: Address, *waiting: socket.socket) -> None:
    """The callers that wait, and a new one, get an answer. The listener then gives the address up."""
    listener = Listener(address, Greeting, sockets)
    await listener.start()
    for caller in (*waiting, connect(address.path)):
        with caller:
            async with asyncio.timeout(5):
                assert await asyncio.get_running_loop().sock_recv(caller, 10) == b"hello"
    listener.close()


async def test_file_that_the_supervisor_holds_outlasts_its_listener(old: Sockets, address: Address) -> None:
    old.keep({str(address)})
    await assert_served(old, address)
    assert files(address) == ["shop.sock"]


async def test_file_that_was_handed_over_outlasts_its_listener(old: Sockets, address: Address) -> None:
    old.hand_over()
    await assert_served(old, address)
    assert files(address) == ["shop.sock"]


async def test_predecessor_that_removes_its_file_loses_no_caller(old: Sockets, address: Address) -> None:
    (bound,) = old.get_or_bind(address)
    loop = asyncio.get_running_loop()
    server = await loop.create_unix_server(Greeting, sock=bound.dup(), cleanup_socket=True)
    new = successor_of(old)
    waiting = connect(address.path)
    new.take_over()
    server.close()
    old.close()
    assert stat.S_IMODE(file_of(address).stat().st_mode) == 0o660
    await assert_served(new, address, waiting)
    assert files(address) == []


async def test_failed_successor_leaves_the_file_to_its_predecessor(old: Sockets, address: Address) -> None:
    new = successor_of(old)
    await assert_served(new, address)
    new.close()
    assert files(address) == ["shop.sock"]
    await assert_served(old, address)


async def test_successor_clears_away_what_a_killed_one_has_left(old: Sockets, address: Address) -> None:
    for _, bound in successor_of(old):
        bound.close()
    new = successor_of(old)
    new.take_over()
    assert files(address) == ["shop.sock"]
    await assert_served(new, address)


async def test_many_reloads_keep_three_sockets_and_a_link_to_the_first_file(
    old: Sockets, address: Address
) -> None:
    mounted = file_of(address).with_name("m")
    mounted.hardlink_to(address.path)
    for _ in range(5):
        waiting = connect(address.path)
        new = successor_of(old)
        new.take_over()
        old.close()
        old = new
        new.keep({str(address)})
        await assert_served(new, address, waiting, connect(str(mounted)))
    assert len(list(old)) == 3
    old.close()


async def test_inherited_socket_serves_on_if_its_file_cannot_be_replaced(
    old: Sockets, address: Address
) -> None:
    new = successor_of(old)
    for hidden in file_of(address).parent.glob(".*"):
        hidden.unlink()
    new.take_over()
    assert len(list(new)) == 1
    await assert_served(new, address)


async def test_successor_binds_anew_if_the_file_is_gone(old: Sockets, address: Address) -> None:
    file_of(address).unlink()
    new = successor_of(old)
    new.get_or_bind(address)
    new.take_over()
    assert files(address) == ["shop.sock"]
    await assert_served(new, address)
