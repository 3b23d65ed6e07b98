"""Engines and hand-driven peers, each test with its own."""

from collections.abc import AsyncIterator

import pytest

from tests.sidecar.proxy.two_subsets import Versions
from tests.support.data_plane.cross_cluster_proxies import Border, two_clusters
from tests.support.data_plane.proxy_engines import EngineMesh, Plain
from tests.support.data_plane.scripted import Peer, serves
from tests.support.data_plane.service import Service
from tests.support.protocols.wire import App, EchoApp


@pytest.fixture
async def mesh() -> AsyncIterator[EngineMesh]:
    running = EngineMesh()
    yield running
    await running.close()


@pytest.fixture
async def app() -> AsyncIterator[App]:
    running = await App().start()
    yield running
    running.close()


@pytest.fixture
async def echo() -> AsyncIterator[EchoApp]:
    running = EchoApp()
    await running.start()
    yield running
    running.close()


@pytest.fixture
async def service(mesh: EngineMesh) -> AsyncIterator[Service]:
    running = await Service(mesh, Peer(mesh, serves(), plain=True)).start()
    yield running
    running.close()


@pytest.fixture
async def versions(mesh: EngineMesh) -> AsyncIterator[Versions]:
    running = await Versions(mesh).start()
    yield running
    running.close()


@pytest.fixture
async def plain(mesh: EngineMesh, app: App) -> AsyncIterator[Plain]:
    """A caller's plaintext connection and the application's, with one switch between them."""
    running = await Plain.start(mesh, app)
    yield running
    running.close()


@pytest.fixture
async def border() -> AsyncIterator[Border]:
    async with two_clusters() as running:
        yield running
