"""An upstream on a Unix socket answers every new connection while its sidecar is replaced."""

import asyncio
import contextlib
import stat
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from tests.e2e.http_load import http_app
from tests.e2e.loaded_mesh import LoadedMesh
from tests.support.forking import WEFT
from tests.support.processes import free_port
from tests.support.real_processes.dev_mesh import DevMesh, in_thread
from tests.support.real_processes.released import released_weft
from tests.support.waiting import until


@contextlib.asynccontextmanager
async def calling(path: Path) -> AsyncIterator[Counter[str]]:
    """Counts the statuses and errors of four callers, which connect anew for each call."""
    outcomes = Counter[str]()
    is_over = asyncio.Event()

    async def call(session: aiohttp.ClientSession) -> None:
        while not is_over.is_set():
            try:
                async with session.post("http://shop/", data=b"hello") as response:
                    await response.read()
                    outcomes[str(response.status)] += 1
            except aiohttp.ClientError as error:
                outcomes[repr(error)] += 1
                return

    connector = aiohttp.UnixConnector(str(path), force_close=True)
    async with aiohttp.ClientSession(connector=connector) as session:
        callers = asyncio.gather(*(call(session) for _ in range(4)))
        try:
            yield outcomes
        finally:
            is_over.set()
            await callers


async def more_calls(outcomes: Counter[str]) -> None:
    before = outcomes.total()
    await until(lambda: outcomes.total() > before + 50 or set(outcomes) - {"200"}, "calls go on")


@pytest.mark.parametrize("workers", ["1", pytest.param("2", marks=pytest.mark.long)])
async def test_upgrade_reload_and_rollback_fail_no_call_on_a_unix_upstream(
    tmp_path: Path, workers: str
) -> None:
    (folder := tmp_path / "run").mkdir()
    path = folder / "shop.sock"
    mesh = await in_thread(DevMesh, tmp_path)
    try:
        shop = await in_thread(lambda: mesh.add("shop", app_port=free_port()))
        web = mesh.member("web", app_port=free_port())
        upstream = {
            "DestinationName": "shop",
            "LocalBindSocketPath": str(path),
            "LocalBindSocketMode": "0660",
            "Config": {"protocol": "http"},
        }
        await in_thread(mesh.enrol, web, {"Upstreams": [upstream]})
        await in_thread(mesh.registry.intend, "web", "shop", "allow")
        there = LoadedMesh(mesh, web, shop, shop)
        async with http_app(shop.app_port):
            await in_thread(mesh.wait, shop)
            flags = "--state-dir", str(there.state(web)), "--workers", workers
            await in_thread(lambda: mesh.start_sidecar(web, *flags, weft=released_weft(tmp_path)))
            await in_thread(mesh.wait, web)
            async with calling(path) as outcomes:
                await more_calls(outcomes)
                for weft in (WEFT, WEFT, released_weft(tmp_path), WEFT):
                    await there.replace(web, "--workers", workers, weft=weft)
                    await more_calls(outcomes)
        assert set(outcomes) == {"200"}, outcomes
        assert stat.S_IMODE(path.stat().st_mode) == 0o660
    finally:
        unclean = await in_thread(mesh.close)
    assert unclean == []
    assert list(folder.iterdir()) == []
