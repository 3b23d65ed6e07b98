"""A pytest plugin that makes an unclosed socket, transport or file fail the test that left it.

Such an object warns when the garbage collector frees it, and warnings are errors. So each test ends with a
collection. The leak of a module's fixture fails the module's last test.
"""

import asyncio
import gc
import socket
import weakref
from collections.abc import Generator
from contextvars import ContextVar

import pytest
from hypothesis import find
from hypothesis.strategies import booleans


def pytest_sessionstart() -> None:
    """Closes a connection that a server accepted just before its own close. asyncio leaks it (gh-109564)."""
    accept, create_server = socket.socket.accept, asyncio.BaseEventLoop.create_server
    accepted: ContextVar[weakref.ref[socket.socket]] = ContextVar("accepted")

    def accept_and_remember(listener):
        connection, address = accept(listener)
        accepted.set(weakref.ref(connection))  # the task that builds its transport inherits this
        return connection, address

    async def create_tidy_server(loop, protocol_factory, *address, **options):
        def build_protocol():
            if server and not server.is_serving():
                accepted.get()().close()
                raise ConnectionAbortedError
            return protocol_factory()

        server = None
        server = await create_server(loop, build_protocol, *address, **options)
        return server

    socket.socket.accept, asyncio.BaseEventLoop.create_server = accept_and_remember, create_tidy_server


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Modules and tests live to the end. A garbage collection that walks them takes half a second."""
    # At its first run, Hypothesis asks who refers to its generator. Frozen objects do not answer.
    find(booleans(), bool)
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item: pytest.Function, nextitem: pytest.Item | None) -> Generator[None]:
    yield
    leaks = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.unraisablehook", lambda it: leaks.append(f"{it.exc_value!r} in {it.object!r}"))
        item.funcargs.clear()  # pytest would hold the fixtures' values until the next test
        gc.collect()
    if nextitem is None or nextitem.path != item.path:
        gc.freeze()
    if leaks:
        pytest.fail("\n".join(["this test leaks:", *leaks]), pytrace=False)
