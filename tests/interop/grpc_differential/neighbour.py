"""The second caller, and its kinds of misbehaviour.

It uses grpcio, which sends what the others refuse to, and grpc-go where it must be fast.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress

import grpc

from tests.support.waiting import until

from .programs import HELD_S, PATIENCE_S, SERVICE, Channel, Client, Reply
from .sides import OWN_CONNECTIONS, Side

OVERSIZED_CALLS = 16  # enough to eject an instance, if they counted against it
REFUSAL_S = 10  # Node never ends a call whose metadata broke its connection
CANCELLATIONS = 3000  # half for each instance; Node allows 1,000 and then 33 a second
AT_ONCE = 100
OPEN_STREAMS = 600  # a server allows 100 on a connection
PINGING_S = 5  # servers end a connection at its fourth PING


class Neighbour(AsyncExitStack):
    """`seen` counts what became of its calls. Its open streams last until it exits."""

    def __init__(self, side: Side, go: Client, seen: Counter[str]) -> None:
        super().__init__()
        self._side = side
        self._go = go
        self._seen = seen

    async def oversized_metadata(self) -> None:
        """Above the announced limits, above Netty's and grpcio's hard ones, and above both of Node's."""
        large = [[("token", "x" * size)] for size in (9_000, 12_000, 20_000, 70_000)]
        for metadata in (*large, [(f"field-{it}", "x") for it in range(150)]):
            channel = await self._connect()
            await asyncio.gather(*(self._echo(channel, b"hello", metadata) for _ in range(OVERSIZED_CALLS)))

    async def oversized_messages(self) -> None:
        channel = await self._connect()
        await asyncio.gather(*(self._echo(channel, bytes(1_000_000), []) for _ in range(OVERSIZED_CALLS)))

    async def cancellations(self) -> None:
        channel = await self._connect_in_go()

        async def cancel_some() -> None:
            for _ in range(CANCELLATIONS // AT_ONCE):
                call = await channel.call(
                    "Stream", held=True, wait_for_ready=True, cancel_on_reply=True
                ).ended()
                self._seen[call.status] += 1

        await asyncio.gather(*(cancel_some() for _ in range(AT_ONCE)))

    async def open_streams(self) -> None:
        channel = await self._connect_in_go()
        calls = [channel.call("Stream", held=True) for _ in range(OPEN_STREAMS)]
        self.callback(lambda: self._seen.update(it.status if it.messages else "unanswered" for it in calls))
        await until(lambda: sum(bool(it.messages) for it in calls) >= 200, "the neighbour fills both servers")

    async def eager_keep_alive(self) -> None:
        channel = await self._connect(
            ("grpc.keepalive_time_ms", 100), ("grpc.http2.max_pings_without_data", 0)
        )
        streams = [channel.stream_stream(f"/{SERVICE}/Stream")(timeout=HELD_S) for _ in range(4)]
        for stream in streams:
            self.callback(stream.cancel)
        await asyncio.sleep(PINGING_S)
        self._seen.update([(await it.code()).name if it.done() else "still open" for it in streams])

    async def _connect_in_go(self) -> Channel:
        channel = Channel(self._go, self._side.neighbour_addresses)
        self.callback(channel.close)
        await channel.reach(len(self._side.instances))
        return channel

    async def _connect(self, *more: tuple[str, int]) -> grpc.aio.Channel:
        options = [("grpc.lb_policy_name", "round_robin"), ("grpc.default_authority", "localhost")]
        target = f"ipv4:{','.join(self._side.neighbour_addresses)}"
        channel = grpc.aio.insecure_channel(target, [*OWN_CONNECTIONS, *options, *more])
        await self.enter_async_context(channel)
        unreached = {it.pid for it in self._side.instances}

        async def has_reached_all() -> bool:
            with suppress(grpc.RpcError):
                reply = await channel.unary_unary(f"/{SERVICE}/Echo")(b"hello", timeout=PATIENCE_S)
                unreached.discard(Reply.parse(reply).pid)
            return not unreached

        await until(has_reached_all, "the neighbour reaches each instance")
        return channel

    async def _echo(self, channel: grpc.aio.Channel, request: bytes, metadata: list[tuple[str, str]]) -> None:
        echo = channel.unary_unary(f"/{SERVICE}/Echo")
        status = await echo(request, metadata=metadata, timeout=REFUSAL_S, wait_for_ready=True).code()
        self._seen[status.name] += 1
