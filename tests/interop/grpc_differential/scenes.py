"""What happens to a side while the clients call. Steps follow events, so load cannot reorder them."""

import asyncio
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from sidecar.policy.instance_wait import REPLACEMENT_WAIT_S
from tests.support.waiting import until

from .features import FEATURES, Feature, HealthWatch, KeepAlive, ShortDeadlines, WaitForHealthy, WaitForReady
from .neighbour import Neighbour
from .programs import PATIENCE_S
from .sides import Side

PAUSE_S = 1.0  # between two rounds
PINGED_S = 11.0  # grpc-go and grpc-java send no PING before ten seconds of silence
OUTAGE_S = REPLACEMENT_WAIT_S + 4  # a sidecar hides a shorter one


@dataclass
class Stage:
    """One side during one scene. The fault lasts for at least `least_s`."""

    side: Side
    features: list[Feature]
    neighbour: Neighbour
    least_s: float

    def each[F: Feature](self, kind: type[F]) -> list[F]:
        return [it for it in self.features if isinstance(it, kind)]

    async def round(self) -> None:
        await asyncio.gather(*(it.probe() for it in self.features))

    async def finish(self) -> None:
        await asyncio.gather(*(it.finish() for it in self.features))

    @asynccontextmanager
    async def calling(self, least_s: float = 0) -> AsyncIterator[None]:
        """Makes rounds of calls during the block, and one after it."""
        done, ends = asyncio.Event(), time.monotonic() + least_s

        async def rounds() -> None:
            while not done.is_set():
                await self.round()
                with suppress(TimeoutError):
                    await asyncio.wait_for(done.wait(), PAUSE_S)
            await self.round()

        task = asyncio.create_task(rounds())
        try:
            yield
            await asyncio.sleep(ends - time.monotonic())
            done.set()
            await task
        finally:
            task.cancel()


async def beside(misbehave: Callable[[Neighbour], Awaitable[None]], stage: Stage) -> None:
    async with stage.neighbour, stage.calling(stage.least_s):
        await misbehave(stage.neighbour)
    await stage.round()  # its leaving cancels all its streams at once
    await stage.finish()


async def expiry(stage: Stage) -> None:
    for _ in range(10):
        await stage.round()
    await stage.finish()


async def graceful_stop(stage: Stage) -> None:
    """An instance says NOT_SERVING, gets SIGTERM, and exits when the clients have ended their calls."""
    instance = stage.side.instances[0]
    await stage.round()
    try:
        async with stage.calling():
            await instance.ask("StopServing")
            for it in stage.each(HealthWatch):
                await until(partial(it.avoids, instance.pid), "calls avoid the instance", PATIENCE_S)
            instance.child.signal(signal.SIGTERM)
            await asyncio.sleep(max(stage.least_s, PAUSE_S))
            await stage.finish()
            await until(instance.has_exited, "the instance stops", PATIENCE_S)
    finally:
        await instance.crash()


async def crash(stage: Stage) -> None:
    """Only held calls are open at the crash. Which others it would hit is a matter of chance."""
    instance = stage.side.instances[0]
    await stage.round()
    await instance.crash()
    await asyncio.gather(*(it.expect_loss(instance.pid) for it in stage.each(KeepAlive)))
    async with stage.calling(stage.least_s):
        await until(instance.has_exited, "the instance is gone")
    await stage.finish()


async def outage(stage: Stage) -> None:
    """Calls begin while no instance runs. Only here does `wait_for_ready` have to wait."""
    await asyncio.gather(*(it.crash() for it in stage.side.instances))
    rounds = []
    for _ in range(round(OUTAGE_S / PAUSE_S)):
        await asyncio.sleep(PAUSE_S)
        rounds.append(asyncio.create_task(stage.round()))
    await stage.side.ensure_running()
    await asyncio.gather(*rounds)


async def freeze(stage: Stage) -> None:
    """A server hangs with open sockets. Only here does keep-alive have to end a stream."""
    instance = stage.side.instances[0]
    instance.signal(signal.SIGSTOP)
    try:
        await asyncio.gather(*(it.expect_loss(instance.pid) for it in stage.each(KeepAlive)))
    finally:
        instance.signal(signal.SIGCONT)
    await stage.finish()


class Scene(NamedTuple):
    play: Callable[[Stage], Awaitable[None]]
    features: tuple[type[Feature], ...] = FEATURES


SCENES = {
    "metadata": Scene(partial(beside, Neighbour.oversized_metadata)),
    "messages": Scene(partial(beside, Neighbour.oversized_messages)),
    "cancels": Scene(partial(beside, Neighbour.cancellations)),
    "streams": Scene(partial(beside, Neighbour.open_streams)),
    "pings": Scene(partial(beside, Neighbour.eager_keep_alive)),
    "expiry": Scene(expiry, (ShortDeadlines,)),
    "stop": Scene(graceful_stop),
    "crash": Scene(crash),
    "outage": Scene(outage, (WaitForReady, WaitForHealthy)),
    "freeze": Scene(freeze, (KeepAlive,)),
}
