"""A small asyncio queue for the messages that wait to be written to one proxy's gRPC stream."""

import asyncio


class Outbox[T]:
    """A queue for one reader and few items. An empty `asyncio.Queue` takes 3 kB, and each proxy has two."""

    __slots__ = ("_items", "_woken")

    def __init__(self) -> None:
        self._items: list[T] = []
        self._woken: asyncio.Future[None] | None = None

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: T) -> None:
        self._items.append(item)
        if self._woken and not self._woken.done():
            self._woken.set_result(None)

    async def get(self) -> T:
        if not self._items:
            self._woken = asyncio.get_running_loop().create_future()
            await self._woken
        return self._items.pop(0)
