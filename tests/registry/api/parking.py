"""Starts a blocking query, and waits until the server has parked it."""

import asyncio

from tests.support.control_plane.registry import Client
from tests.support.waiting import until


async def parked(client: Client, path: str) -> asyncio.Task[tuple[int, dict[str, str], bytes]]:
    """A query that waits on the server: the log's watchers have seen it."""
    watchers = client.registry.log._machine.watchers
    before = len(watchers)
    task = asyncio.ensure_future(client.call("GET", path))
    await until(lambda: len(watchers) > before or task.done())
    return task
