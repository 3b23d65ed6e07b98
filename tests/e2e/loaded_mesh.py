"""A mesh of two services under unary calls, long streams and HTTP/1.1."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import grpc

from tests.e2e.http_load import HttpLoad, http_app, http_calling
from tests.e2e.load import Load, calling
from tests.support.forking import WEFT
from tests.support.processes import free_port
from tests.support.protocols.grpc_eof import EOF
from tests.support.protocols.grpc_matrix import Client, connect
from tests.support.real_processes.dev_mesh import DevMesh, Member, in_thread
from tests.support.waiting import until

DRAIN_S = "20"
STREAM_S = 4.0  # longer than a replacement takes
PATIENCE_S = 40.0


@dataclass
class LoadedMesh:
    mesh: DevMesh
    web: Member
    orders: Member
    shop: Member

    def state(self, member: Member) -> Path:
        return self.mesh.folder / f"{member.id}.state"

    def start(self, member: Member, *flags: str, weft: tuple[str, ...] = WEFT) -> None:
        options = ("--state-dir", str(self.state(member)), "--drain-timeout", DRAIN_S)
        self.mesh.start_sidecar(member, *options, *flags, weft=weft)

    async def replace(self, member: Member, *flags: str, weft: tuple[str, ...] = WEFT) -> None:
        """Another process takes over; the old one ends by itself, with 0."""
        old = member.running
        await in_thread(lambda: self.start(member, "--takeover", *flags, weft=weft))
        new = member.running
        await until(
            lambda: b'"ready"' in new.log.read_bytes()[-4000:] or new.exit_code is not None, "it serves"
        )
        assert new.exit_code is None, new.said()
        await until(lambda: old.exit_code is not None, "the old one drains", PATIENCE_S)
        assert old.exit_code == 0, old.said()
        self.mesh.processes.forget(old)


@contextlib.asynccontextmanager
async def world(folder: Path, *flags: str) -> AsyncIterator[LoadedMesh]:
    mesh = await in_thread(DevMesh, folder)
    try:
        orders = await in_thread(lambda: mesh.add("orders", sidecar=False))
        shop = await in_thread(lambda: mesh.add("shop", app_port=free_port(), sidecar=False))
        web = await in_thread(
            lambda: mesh.add(
                "web", upstreams=["orders", "shop"], app_port=free_port(), sidecar=False,
                upstream_config={"protocol": "http"},
            )
        )  # fmt: skip
        made = LoadedMesh(mesh, web, orders, shop)
        for member in (orders, shop, web):
            await in_thread(made.start, member, *flags)
        for called in ("orders", "shop"):
            await in_thread(mesh.registry.intend, "web", called, "allow")
        async with http_app(shop.app_port):
            await in_thread(mesh.wait, orders, shop, web)
            yield made
    finally:
        unclean = await in_thread(mesh.close)
    assert unclean == []


async def _stream(client: Client) -> None:
    """A message there and back now and then, for STREAM_S."""
    call = client.bidi(timeout=PATIENCE_S)
    for _ in range(int(STREAM_S / 0.1)):
        await call.write(b"on")
        assert await call.read() == b"on"
        await asyncio.sleep(0.1)
    await call.done_writing()
    assert await call.read() is EOF


async def _streams(client: Client, over: asyncio.Event, ended: list[str]) -> None:
    while not over.is_set():
        try:
            await _stream(client)
            ended.append("")
        except grpc.aio.AioRpcError as error:
            ended.append(f"{error.code()} {error.details()}")
        except asyncio.InvalidStateError as error:  # a write to a call that has ended
            ended.append(str(error))


@contextlib.asynccontextmanager
async def everything(there: LoadedMesh) -> AsyncIterator[tuple[Load, HttpLoad, list[str]]]:
    """Unary calls, long streams and HTTP/1.1, all at once."""
    over, ended = asyncio.Event(), list[str]()
    async with (
        connect(there.web.to("orders")) as client,
        calling(there.web.to("orders"), callers=4) as load,
        http_calling(there.web.upstreams["shop"], callers=4) as http_load,
    ):
        await load.served_by({there.orders.id})
        streams = [asyncio.ensure_future(_streams(client, over, ended)) for _ in range(4)]
        yield load, http_load, ended
        over.set()
        await asyncio.gather(*streams)
