"""gRPC's features. Each has its own channel, and calls that succeed only if the feature works."""

import asyncio
from collections.abc import Callable
from typing import Any, ClassVar

from .programs import PATIENCE_S, SERVICE, Call, Channel, Client, Reply
from .sides import Side
from .table import Tally

HEALTH_CHECKED = {"healthCheckConfig": {"serviceName": ""}}


def _for_all_methods(**policy: object) -> dict[str, Any]:
    return {"methodConfig": [{"name": [{"service": SERVICE}], **policy}]}


class Feature:
    """One client's use of a feature during one scene."""

    name: ClassVar[str]
    lacking: ClassVar[tuple[str, ...]] = ()
    """The libraries whose client does not have it."""
    options: ClassVar[dict[str, Any]] = {}

    def __init__(self, client: Client, side: Side, tally: Tally) -> None:
        self.channel = Channel(client, side.addresses, **self.options)
        self.tally = tally
        self._servers = len(side.instances)

    async def begin(self) -> None:
        """Runs before the fault."""
        await self.channel.reach(self._servers)

    async def probe(self) -> None:
        """Runs in each round of the scene."""

    async def finish(self) -> None:
        """Ends the calls that `begin` left open."""

    async def expect_status(self, call: Call, *statuses: str) -> None:
        await call.ended()
        self.tally.count(call.status in statuses, f"{call.status} for {statuses[0]}: {call.details}")

    async def expect_answer(self, call: Call, is_right: Callable[[Call], bool]) -> None:
        await call.ended()
        if call.status != "OK" or not call.messages:
            self.tally.count(False, f"{call.status}: {call.details}")
        else:
            self.tally.count(is_right(call), f"the answer {call.messages[-1][:40]!r}")

    async def expect_echo(self, call: Call, is_right: Callable[[Reply], bool] = lambda _: True) -> None:
        await self.expect_answer(call, lambda it: it.reply.request == it.request and is_right(it.reply))


class HealthWatch(Feature):
    name = "health: Watch"
    lacking = ("grpc-js",)
    options: ClassVar = {"config": HEALTH_CHECKED}

    async def probe(self) -> None:
        await self.expect_echo(self.channel.call())

    async def avoids(self, pid: int) -> bool:
        calls = [self.channel.call() for _ in range(10)]
        await asyncio.gather(*map(self.expect_echo, calls))
        return all(it.pid != pid for it in calls)


class HealthCheck(Feature):
    name = "health: Check"
    SERVING = b"\x08\x01"

    async def probe(self) -> None:
        call = self.channel.call("/grpc.health.v1.Health/Check", b"")
        await self.expect_answer(call, lambda it: it.messages == [self.SERVING])


class Reflection(Feature):
    name = "reflection"
    METHOD = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
    LIST_SERVICES = b"\x3a\x01*"

    async def probe(self) -> None:
        call = self.channel.call(self.METHOD, self.LIST_SERVICES)
        await self.expect_answer(call, lambda it: b"grpc.health.v1.Health" in it.messages[0])


class Deadlines(Feature):
    name = "deadlines"
    MAX_LEFT_MS = PATIENCE_S * 1050  # grpcio rounds a time-out up

    async def probe(self) -> None:
        await self.expect_echo(self.channel.call(), lambda it: 0 < it.left_ms <= self.MAX_LEFT_MS)
        await self.expect_status(self.channel.call("HangFirst", timeout_s=0.2), "DEADLINE_EXCEEDED")


class KeepAlive(Feature):
    """Holds a stream to each instance. It makes no other call, because only a silent channel sends PINGs."""

    name = "keep-alive"
    options: ClassVar = {"keep_alive": True}

    async def begin(self) -> None:
        self._streams = await self.channel.reach(self._servers, held=True)

    async def expect_loss(self, pid: int) -> None:
        await self.expect_status(self._streams.pop(pid), "UNAVAILABLE")

    async def finish(self) -> None:
        for stream in self._streams.values():
            stream.release()
            await self.expect_echo(stream)


class ShortDeadlines(KeepAlive):
    """Calls expire while they are being sent. Only the held streams on their connection are judged."""

    name = Deadlines.name

    async def probe(self) -> None:
        calls = [self.channel.call("HangFirst", timeout_s=it) for it in (0.001, 0.002, 0.003) * 7]
        await asyncio.gather(*(it.ended() for it in calls))


class Retries(Feature):
    """Also has unanswered calls open when the fault strikes."""

    name = "retries"
    POLICY: ClassVar = {
        "maxAttempts": 3,
        "initialBackoff": "0.05s",
        "maxBackoff": "0.2s",
        "backoffMultiplier": 2,
        "retryableStatusCodes": ["UNAVAILABLE"],
    }
    options: ClassVar = {"config": _for_all_methods(retryPolicy=POLICY)}

    async def begin(self) -> None:
        await super().begin()
        self._unanswered = [self.channel.call(held=True) for _ in range(4)]
        await super().begin()  # these calls follow them to the servers

    async def probe(self) -> None:
        await self.expect_echo(self.channel.call("FailFirst"))

    async def finish(self) -> None:
        for call in self._unanswered:
            call.release()
        await asyncio.gather(*map(self.expect_echo, self._unanswered))


class Hedging(Feature):
    name = "hedging"
    lacking = ("grpc-go", "grpcio")
    POLICY: ClassVar = {"maxAttempts": 3, "hedgingDelay": "0.1s", "nonFatalStatusCodes": ["UNAVAILABLE"]}
    options: ClassVar = {"config": _for_all_methods(hedgingPolicy=POLICY)}

    async def probe(self) -> None:
        await self.expect_echo(self.channel.call("HangFirst"))


class WaitForReady(Feature):
    name = "wait_for_ready"

    async def probe(self) -> None:
        await self.expect_echo(self.channel.call(wait_for_ready=True))


class WaitForHealthy(WaitForReady):
    name = "wait_for_ready + Watch"
    lacking = HealthWatch.lacking
    options = HealthWatch.options


class Compression(Feature):
    name = "compression"
    options: ClassVar = {"gzip": True}

    async def probe(self) -> None:
        call = self.channel.call(request=b"compress me " * 500)
        await self.expect_echo(call, lambda it: it.encoding in ("gzip", "hidden"))


class Limits(Feature):
    """Servers take 16 KiB in a message, and at least 8 KiB of metadata."""

    name = "limits"

    async def probe(self) -> None:
        await self.expect_echo(self.channel.call(request=b"x" * 16384, metadata_bytes=7000))
        await self.expect_status(self.channel.call(request=b"x" * 16385), "RESOURCE_EXHAUSTED")


FEATURES = (
    HealthWatch,
    HealthCheck,
    Reflection,
    Deadlines,
    KeepAlive,
    Retries,
    Hedging,
    WaitForReady,
    WaitForHealthy,
    Compression,
    Limits,
)
