"""A supervisor holds the upstreams' sockets between two sidecars. Both ends run in this process."""

import asyncio
import errno
import os
import socket
import stat
from types import SimpleNamespace

import pytest

from sidecar.config.traffic import Address
from sidecar.lifecycle.sockets import Sockets
from sidecar.lifecycle.supervisor_link import SupervisorLink
from tests.support.processes import free_port
from weft.host import open_files, systemd
from weft_cli.supervisor.instance import Upstream
from weft_cli.supervisor.upstream_sockets import HOLD_S, START_S, UpstreamSockets


class Sidecar:
    def __init__(self, workers):
        self.sockets = Sockets(workers)
        self.link = SupervisorLink(self.sockets, os.getpid())
        self.addresses = ()

    async def serve(self, *addresses):
        await self.link.open()
        for address in self.addresses:
            self.sockets.release(address)
        for address in addresses:
            self.sockets.get_or_bind(address)
        self.addresses = addresses
        upstreams = {str(it): SimpleNamespace(listen=it, has_listener=True) for it in addresses}
        self.link.follow(SimpleNamespace(upstreams=upstreams, row_listeners=()))
        await asyncio.sleep(1)

    async def stop(self):
        await self.link.close()
        for address in self.addresses:
            self.sockets.release(address)
        self.sockets.close()
        await asyncio.sleep(1)

    def accepted(self, address):
        count = 0
        for listener in self.sockets.get_or_bind(address):
            try:
                listener.accept()[0].close()
                count += 1
            except BlockingIOError:
                pass
        return count


@pytest.fixture
async def held(monkeypatch, virtual_clock):
    scene = SimpleNamespace(pid=os.getpid(), settled=asyncio.Event(), sidecars=[])
    scene.settled.set()
    scene.sockets = UpstreamSockets(lambda: scene.pid, scene.settled.wait)
    scene.sockets.open()
    for name, value in scene.sockets.environment.items():
        monkeypatch.setenv(name, value)

    async def sidecar(*addresses, workers=1):
        scene.sidecars.append(made := Sidecar(workers))
        await made.serve(*addresses)
        return made

    scene.sidecar = sidecar
    yield scene
    for made in scene.sidecars:
        await made.stop()
    await scene.sockets.close(removes_files=True)


@pytest.fixture(params=["tcp", "unix"])
def address(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Address("127.0.0.1", free_port()) if request.param == "tcp" else Address(path="db.sock")


def connects(address):
    with socket.socket(socket.AF_UNIX if address.path else socket.AF_INET) as application:
        return application.connect_ex(address.path or (address.host, address.port)) == 0


@pytest.mark.parametrize("workers", [1, 2])
async def test_connection_waits_for_the_next_sidecar(held, address, workers):
    await (await held.sidecar(address, workers=workers)).stop()
    await asyncio.sleep(HOLD_S - 3)
    assert connects(address)
    second = await held.sidecar(address, workers=workers)
    await asyncio.sleep(10 * HOLD_S)
    assert second.accepted(address) == 1 and connects(address)


@pytest.mark.parametrize("workers", [1, 2])
async def test_connections_are_refused_once_no_sidecar_has_returned_in_time(held, address, workers):
    first = await held.sidecar(address, workers=workers)
    assert connects(address) and first.accepted(address) == 1  # it leaves a closed connection on the port
    await first.stop()
    await asyncio.sleep(HOLD_S)
    assert not connects(address)
    for host in () if address.path else ("127.0.0.1", "0.0.0.0"):
        with pytest.raises(OSError, match="in use"):
            socket.create_server((host, address.port))
    await held.sidecar(address, workers=workers)
    assert connects(address)


async def test_sidecars_that_never_serve_do_not_prolong_the_wait(held, address):
    await (await held.sidecar(address)).stop()
    for _ in range(int(HOLD_S)):
        failing = Sidecar(1)
        await failing.link.open()
        await failing.stop()
    assert not connects(address)


async def test_sockets_that_a_successor_may_serve_keep_listening(held, address):
    held.settled.clear()
    first = await held.sidecar(address)
    with first.sockets.get_or_bind(address)[0].dup():
        await first.stop()
        await asyncio.sleep(10 * HOLD_S)
        await held.sockets.close(removes_files=False)
        assert connects(address)


async def test_supervisor_with_few_descriptors_holds_no_socket(held, address, monkeypatch):
    monkeypatch.setattr(open_files, "is_near_limit", lambda: True)
    first = await held.sidecar(address)
    assert connects(address) and not held.sockets.addresses
    await first.stop()
    await held.sidecar(address)
    assert connects(address)


async def test_error_of_the_supervisor_leaves_the_sidecar_listening(held, monkeypatch):
    def store(_name, descriptors):
        if descriptors:
            raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setenv("FDSTORE", "9")
    monkeypatch.setattr(systemd, "store", store)
    held.sockets.use_store(())
    await held.sidecar(address := Address("127.0.0.1", free_port()))
    await asyncio.sleep(10 * HOLD_S)
    assert connects(address)


@pytest.mark.parametrize("restarts", [False, True])
async def test_address_of_a_removed_upstream_is_freed(held, address, restarts):
    other = Address("127.0.0.1", free_port())
    sidecar = await held.sidecar(address)
    if restarts:
        await sidecar.stop()
        await held.sidecar(other)
    else:
        await sidecar.serve(other)
    assert not connects(address) and not os.listdir()  # noqa: PTH208
    assert set(held.sockets.addresses) == {str(other)}


async def test_unix_socket_follows_its_mode_and_returns_if_its_file_is_deleted(held, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    sidecar = await held.sidecar(Address(path="db.sock"))
    await sidecar.serve(address := Address(path="db.sock", mode=0o660))
    assert stat.S_IMODE((tmp_path / "db.sock").stat().st_mode) == 0o660
    await sidecar.stop()
    (tmp_path / "db.sock").unlink()
    await (await held.sidecar(address)).stop()
    assert connects(address)
    await held.sockets.close(removes_files=True)
    assert not (tmp_path / "db.sock").exists()


async def test_only_the_supervisors_own_sidecar_gets_the_sockets(held, address):
    await (await held.sidecar(address)).stop()
    held.pid += 1
    assert not list((await held.sidecar()).sockets)


async def test_systemd_stores_the_tcp_sockets_until_they_are_released(held, address, monkeypatch):
    stored = {}
    monkeypatch.setenv("FDSTORE", "9")
    monkeypatch.setattr(systemd, "store", lambda name, descriptors: stored.update({name: len(descriptors)}))
    held.sockets.use_store(())
    await held.sidecar(address, workers=2)
    assert stored == ({} if address.path else {f"upstream-127.0.0.1_{address.port}": 2})
    held.sockets.release()
    assert not any(stored.values())


def test_only_sockets_of_wefts_unit_are_open_to_their_group():
    paths = ("/run/weft-service/web/db.sock", "/tmp/db.sock")
    modes = [Upstream("db", socket_path=path).to_json().get("LocalBindSocketMode") for path in paths]
    assert modes == ["0660", None]


async def test_sockets_of_the_last_supervisor_stay_in_systemds_store_at_a_stop(monkeypatch):
    stored = {}
    monkeypatch.setenv("FDSTORE", "9")
    monkeypatch.setattr(systemd, "store", lambda name, descriptors: stored.update({name: len(descriptors)}))
    passed = socket.create_server(address := ("127.0.0.1", free_port())).detach()
    monkeypatch.setattr(systemd, "passed_descriptors", lambda: [("upstream-", passed)])
    sockets = UpstreamSockets(os.getpid, asyncio.Event().wait)
    sockets.use_store({str(Address(*address))})
    await sockets.close(removes_files=True, leaves_stored=True)
    assert list(stored.values()) == [1]


async def test_first_sidecar_that_starts_late_still_gets_its_time(held, address):
    await (await held.sidecar(address)).stop()
    await asyncio.sleep(HOLD_S - 3)
    held.sockets.on_sidecar_starts()
    await asyncio.sleep(START_S - 1)
    assert connects(address)
    held.sockets.on_sidecar_starts()
    await asyncio.sleep(2)
    assert not connects(address)
