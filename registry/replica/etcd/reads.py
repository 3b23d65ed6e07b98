"""Linearizable reads. One request to etcd serves all readers that arrived before it was sent."""

import asyncio
from collections.abc import Awaitable, Callable

from ...errors import DiskFull, NotReady, TryAnotherServer


class Reads:
    def __init__(self, confirm: Callable[[], Awaitable[int]]) -> None:
        self._confirm = confirm
        self._waiting: list[asyncio.Future[int]] = []
        self._wake = asyncio.Event()
        self._closed: Exception | None = None

    async def read_index(self) -> int:
        """The log's last index at some moment after this call. Raises NotReady."""
        if self._closed:
            # Clear the traceback, which would otherwise grow each time this same exception is raised.
            raise self._closed.with_traceback(None)
        answer: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._waiting.append(answer)
        self._wake.set()
        return await answer

    async def run(self) -> None:
        """Answers the waiting readers until cancelled. Any exception is fatal to the log engine."""
        while True:
            self._wake.clear()
            while self._waiting:
                waiting, self._waiting = self._waiting, []
                await self._resolve_readers(waiting)
            await self._wake.wait()

    async def _resolve_readers(self, waiting: list[asyncio.Future[int]]) -> None:
        try:
            index = await self._confirm()
        except (NotReady, DiskFull) as error:
            _fail(waiting, error)
        except BaseException:
            _fail(waiting, TryAnotherServer("this server has stopped on an error; try another server"))
            raise
        else:
            for answer in waiting:
                if not answer.done():
                    answer.set_result(index)

    def close(self, reason: Exception) -> None:
        self._closed = self._closed or reason
        _fail(self._waiting, reason)
        self._waiting = []


def _fail(waiting: list[asyncio.Future[int]], error: Exception) -> None:
    for answer in waiting:
        if not answer.done():
            answer.set_exception(error)
