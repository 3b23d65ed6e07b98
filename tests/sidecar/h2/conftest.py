"""Engines and hand-driven peers, each test with its own."""

from collections.abc import AsyncIterator

import pytest

from tests.support.data_plane.proxy_engines import EngineMesh, Plain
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
async def plain(mesh: EngineMesh, app: App) -> AsyncIterator[Plain]:
    """A caller's plaintext connection and the application's, with one switch between them."""
    running = await Plain.start(mesh, app)
    yield running
    running.close()
