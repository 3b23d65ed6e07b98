"""Listening sockets pass from one process to the next: what is passed, and what is refused."""

import asyncio
import os
import socket
import stat
from pathlib import Path

import pytest

from sidecar.config.traffic import Address
from sidecar.lifecycle.handover import PER_PACKET, Takeover, connect, inherit_sockets
from sidecar.lifecycle.relatives import Relatives
from sidecar.lifecycle.sockets import Sockets
from tests.sidecar.lifecycle.predecessor import Old, asked
from tests.support.waiting import until
from weft.host.private_socket import handover_socket
from weft.kernel.errors import EnvironmentProblem, PortTaken


def test_inherited_sockets_unused_by_new_process_are_closed() -> None:
    old = Sockets()
    (kept,), (left,) = (old.get_or_bind(Address("127.0.0.1", 0)) for _ in range(2))
    ports = [it.getsockname()[1] for it in (kept, left)]
    new = Sockets(inherited=[(name, it.dup()) for name, it in old])
    old.close()
    new.get_or_bind(Address("127.0.0.1", ports[0]))
    new.release_unclaimed()
    new.release_unclaimed()
    found = []
    for port in ports:
        with socket.socket() as caller:
            found.append(caller.connect_ex(("127.0.0.1", port)) == 0)
    assert found == [True, False]
    new.close()


async def test_each_process_counts_the_others_until_they_end(tmp_path: Path) -> None:
    async def succeed(old: Old, relatives: Relatives) -> None:
        heir = await asked(tmp_path)
        heir.introduce_to(relatives)
        heir.notify_serving()
        await until(lambda: old.taken)
        await old.close()

    first = Old(tmp_path)
    of_second, of_third = Relatives(lambda: None), Relatives(lambda: None)
    await succeed(first, of_second)
    second = Old(tmp_path)
    second.relatives.add_older(*of_second.older)
    of_second.close()
    await succeed(second, of_third)
    assert (second.relatives.count(), of_third.count()) == (2, 2)
    first.relatives.close()
    await until(lambda: (second.relatives.count(), of_third.count()) == (1, 1), "the first has ended")
    of_third.close()
    await until(lambda: not second.relatives.count(), "the third has ended")


async def test_hot_restarted_sidecar_inherits_listening_sockets(tmp_path: Path) -> None:
    old = Old(tmp_path)
    (tcp,) = await old.sockets.bind(Address("127.0.0.1", 0))
    port = tcp.getsockname()[1]
    tcp.close()
    path = tmp_path / "app.sock"
    for listening in await old.sockets.bind(Address(path=str(path))):
        listening.close()
    assert stat.S_IMODE((handover_socket(tmp_path).path).stat().st_mode) == 0o600
    heir = await asked(tmp_path)
    assert [name for name, _ in heir.sockets] == [f"127.0.0.1:{port}", f"unix:{path}"]
    new = Sockets(inherited=heir.sockets)
    assert old.taken == 0
    new.take_over()
    heir.notify_serving()
    await until(lambda: old.taken, "the old one is told")
    old.sockets.release(Address("127.0.0.1", port))
    old.sockets.release(Address(path=str(path)))
    await old.close()
    assert path.exists()
    for address in (Address("127.0.0.1", port), Address(path=str(path))):
        for listening in await new.bind(address):  # bound already, or this would be refused
            listening.close()
    (waiting,) = new.get_or_bind(Address("127.0.0.1", port))
    with socket.create_connection(("127.0.0.1", port)):
        waiting.setblocking(True)
        waiting.accept()[0].close()
    new.release(Address(path=str(path)))
    assert not path.exists()
    new.close()


async def test_old_process_keeps_serving_if_new_process_exits_before_ready(tmp_path: Path) -> None:
    old = Old(tmp_path)
    heir = await asked(tmp_path)
    heir.close()
    again = await asked(tmp_path)
    assert old.taken == 0
    again.notify_serving()
    await until(lambda: old.taken, "the next one takes over")
    await old.close()


async def test_successor_tells_old_process_how_long_to_linger(tmp_path: Path) -> None:
    old = Old(tmp_path)
    predecessor = connect(handover_socket(tmp_path))
    assert predecessor is not None
    await asyncio.to_thread(predecessor.recv, 1024)
    Takeover([], predecessor).notify_serving(3600)
    await until(lambda: old.taken, "the old one is told")
    assert old.handover.linger_s == 3600
    await old.close()


async def test_handover_passes_more_sockets_than_fit_in_one_packet(tmp_path: Path) -> None:
    old = Old(tmp_path)
    for number in range(PER_PACKET + 2):
        old.sockets.get_or_bind(Address(path=str(tmp_path / f"{number}")))
    heir = await asked(tmp_path)
    assert len(heir.sockets) == PER_PACKET + 2
    for _, one in heir.sockets:
        one.close()
    heir.close()
    await old.close()


async def test_handover_to_other_uid_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mine = os.getuid()
    monkeypatch.setattr(os, "getuid", lambda: mine + 1)
    old = Old(tmp_path)
    with pytest.raises(EnvironmentProblem, match="failed to take over"):
        await asked(tmp_path)
    await old.close()


async def test_nothing_is_inherited_without_running_sidecar(tmp_path: Path) -> None:
    assert inherit_sockets(handover_socket(tmp_path)) is None
    old = Old(tmp_path)
    await old.close()
    assert not (handover_socket(tmp_path).path).exists()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as left:
        left.bind(str(handover_socket(tmp_path).path))  # of one that was killed
    assert inherit_sockets(handover_socket(tmp_path)) is None


async def test_malformed_handover_reply_is_error(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as door:
        door.bind(str(handover_socket(tmp_path).path))
        door.listen()
        asking = asyncio.ensure_future(asyncio.to_thread(inherit_sockets, handover_socket(tmp_path)))
        conn, _ = await asyncio.to_thread(door.accept)
        with conn:
            conn.send(b'{"names": ["127.0.0.1:1"], "more": false}')
        with pytest.raises(EnvironmentProblem, match="failed to take over"):
            await asking


async def test_state_directory_may_have_a_long_path(tmp_path: Path) -> None:
    (folder := tmp_path / ("x" * 200)).mkdir()
    old = Old(folder)
    (await asked(folder)).close()
    await old.close()


async def test_workers_share_port_but_other_sidecars_cannot_bind_it() -> None:
    many = Sockets(copies=3)
    held = await many.bind(Address("127.0.0.1", 0))
    (port,) = {one.getsockname()[1] for one in held}
    assert len(held) == 3
    with pytest.raises(PortTaken):
        Sockets(copies=3).get_or_bind(Address("127.0.0.1", port))
    for one in held:
        one.close()
    many.close()
