"""The event loop of servers, agents and proxies: uvloop, with the threads of `blocking`.

Plain uvloop looks up all names in libuv's four threads, and waits for its default executor at exit. So a hung
resolver or disk could hold up all look-ups, or keep the process from exiting.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import uvloop

from .blocking import Threads, look_up


class EventLoop(uvloop.Loop):
    threads = Threads(32)  # for `asyncio.to_thread`

    async def getaddrinfo(self, host: Any, port: Any, **options: int) -> list[Any]:
        addresses = await asyncio.wrap_future(look_up(host, port, **options))
        return list(addresses)  # a copy, because callers share the answer

    def run_in_executor(self, executor: Any, work: Callable[..., Any], *args: Any) -> Any:  # type: ignore[override]
        return super().run_in_executor(executor or self.threads, work, *args)
