"""The demo's steps. Each step checks its claim, and raises StepFailed if the claim is false."""

import asyncio
import signal
import ssl
import time
from collections.abc import AsyncIterator, Awaitable, Callable

import grpc

from examples.pb.shop.v1 import shop_pb2, shop_pb2_grpc
from weft.aio import Tasks

from . import wire
from .demo_mesh import DENIED_EDGE, EDGES, SHOP, DemoMesh, Instance
from .errors import StepFailed
from .narrator import Narrator
from .ports import HOST
from .registry import Registry
from .traffic import OK, Outcome, Traffic, failures, only_from, tally

SAMPLE_CALLS = 120
"""Enough calls to reach every instance in the pool. The chance of missing one is far below one in a
million."""
DENY_DEADLINE_S = 1.0
SETTLE_DEADLINE_S = 20.0
DENIED = grpc.StatusCode.PERMISSION_DENIED


class Story:
    """The steps share one mesh and one stream of customers."""

    def __init__(self, mesh: DemoMesh, narrator: Narrator, tasks: Tasks) -> None:
        self._mesh = mesh
        self._tell = narrator
        self._tasks = tasks
        self._channel: grpc.aio.Channel | None = None
        self._stub: shop_pb2_grpc.WebAsyncStub
        self._traffic: Traffic

    async def close(self) -> None:
        await self._tasks.close()
        if self._channel:
            await self._channel.close(None)

    async def go_on(self) -> None:
        """The customers keep calling after the last step, so that the web UI has traffic to show."""
        await self._traffic.go_on()

    def steps(self) -> list[tuple[str, Callable[[], Awaitable[None]]]]:
        return [
            ("Services are registered", self.services_are_registered),
            ("Calls flow through the shop, and reach all three instances of orders", self.calls_flow),
            ("The wire is mTLS", self.the_wire_is_mtls),
            ("An intention denies web -> orders, and allows it again", self.an_intention_denies),
            ("One instance is killed, another answers UNAVAILABLE", self.instances_fail),
            ("Both return", self.instances_return),
            ("Something breaks, and is left for you to find", self.something_breaks),
        ]

    async def services_are_registered(self) -> None:
        with self._tell.waiting("starting the registry and its CA (weft dev)"):
            await self._mesh.start_registry()
        self._tell.say(f"registry: HTTP API http://{self._registry.http}, gRPC {self._mesh.grpc_address}")
        self._tell.say(f"web UI: http://{self._registry.http}/ui/")
        with self._tell.waiting("starting the shop's applications and sidecars, each a process of its own"):
            await self._mesh.start_services()
        for service in SHOP:
            passing = await asyncio.to_thread(self._registry.passing, service.name)
            calls = f"; it calls {' and '.join(service.upstreams)}" if service.upstreams else ""
            self._tell.proved(f"{service.name} is healthy: {', '.join(passing)}{calls}")

    async def calls_flow(self) -> None:
        (front,) = self._mesh.instances_of("front")
        self._channel = grpc.aio.insecure_channel(front.address_of("web"))
        self._stub = shop_pb2_grpc.WebStub(self._channel)
        self._traffic = Traffic(self._stub, front.address_of("search"), self._tasks)
        self._traffic.start()
        with self._tell.waiting("customers buy, in gRPC, HTTP/1.1 and plain TCP"):
            calls = await self._answered_by_all()
        self._tell.proved(f"{len(calls)} calls, answered by: {tally(calls)}")

    async def the_wire_is_mtls(self) -> None:
        target = self._orders[0]
        if wire.is_answer(await asyncio.to_thread(wire.answer_to_plaintext, target.public_port)):
            raise StepFailed(f"{target.id} answered plaintext HTTP/2 on its public port")
        self._tell.proved(f"plaintext to {target.id}'s public port: refused")
        roots = await asyncio.to_thread(self._registry.roots_pem)
        try:
            identity, answer, why = await asyncio.to_thread(
                wire.answer_to_stranger, target.public_port, roots
            )
        except ssl.SSLError as error:
            raise StepFailed(f"{target.id} shows a certificate that the mesh's CA did not issue") from error
        if not identity.endswith("/svc/orders"):
            raise StepFailed(f"{target.id} shows itself as {identity}")
        self._tell.proved(f"it proves to be {identity}, issued by the mesh's CA")
        if answer:
            raise StepFailed(f"{target.id} talked to a client without a certificate")
        self._tell.proved(f"a client without a certificate: refused ({why}), not one byte of an answer")
        leaf = await asyncio.to_thread(self._registry.leaf, "web")
        if not await asyncio.to_thread(wire.greets, target.public_port, roots, *leaf):
            raise StepFailed(f"{target.id} refused a client with a certificate of web")
        self._tell.proved("a client with a certificate of web: greeted")

    async def an_intention_denies(self) -> None:
        stream = self._stub.Follow(shop_pb2.WatchRequest(interval_ms=50))
        ticks = aiter(stream)
        if not (await anext(ticks)).number:
            raise StepFailed("the stream through web to orders says nothing")
        self._tell.say("a stream web -> orders is open and calls go on; now: deny")
        mark = self._traffic.mark()
        start = time.monotonic()
        await self._intend("deny")
        stream_s = await self._stream_ends_denied(ticks, start)
        calls = await self._traffic.until(
            lambda calls: all(call.status is DENIED for call in calls[-20:]) and len(calls) >= 20,
            mark,
            "calls end with PERMISSION_DENIED",
            SETTLE_DEADLINE_S,
        )
        last_ok_s = max((call.ended - start for call in calls if call.status is OK), default=0.0)
        self._deny_was_quick("the open stream ended", stream_s)
        self._deny_was_quick("the last call went through", last_ok_s)
        if others := [call for call in calls if call.status not in (OK, DENIED)]:
            raise StepFailed(f"calls failed otherwise: {tally(others)}")
        mark = self._traffic.mark()
        start = time.monotonic()
        await self._intend("allow")
        calls = await self._traffic.until(
            lambda calls: bool(calls) and not failures(calls[-20:]) and len(calls) >= 20,
            mark,
            "calls go through again",
            SETTLE_DEADLINE_S,
        )
        first_ok_s = min(call.ended for call in calls if call.status is OK) - start
        self._tell.proved(f"allow: the first call went through {first_ok_s * 1000:.0f} ms later")

    async def instances_fail(self) -> None:
        _, killed, broken = self._orders
        survivors = {self._orders[0].id}
        mark = self._traffic.mark()
        self._mesh.kill(killed)
        self._tell.say(f"{killed.id}: application and sidecar killed (SIGKILL)")
        calls = await self._leave(mark, survivors | {broken.id}, killed.id)
        self._tell.proved(f"{killed.id} left the pool; failed calls: {_failed(calls)}")
        await self._mesh.wait_passing("orders", survivors | {broken.id})
        self._tell.proved(f"the registry's health check has noticed too: {killed.id} is critical")

        mark = self._traffic.mark()
        await self._set_unavailable(broken.app_port, True)
        self._tell.say(f"{broken.id}: answers every call with UNAVAILABLE, but says it is healthy")
        calls = await self._leave(mark, survivors, broken.id)
        self._tell.proved(f"{broken.id} was ejected; failed calls: {_failed(calls)}")
        self._tell.proved(f"the last {SAMPLE_CALLS} calls: {tally(calls[-SAMPLE_CALLS:])}, none failed")

    async def instances_return(self) -> None:
        _, killed, broken = self._orders
        mark = self._traffic.mark()
        await self._set_unavailable(broken.app_port, False)
        self._mesh.start(killed)
        with self._tell.waiting("waiting for the health check and for the ejection to end"):
            await self._mesh.wait_ready(killed)
            await self._mesh.wait_passing("orders", {instance.id for instance in self._orders})
            calls = await self._answered_by_all()
        self._tell.proved(f"{len(calls)} calls, answered by: {tally(calls)}")
        self._tell.say(f"failed calls on the way: {_failed(self._traffic.since(mark))}")

    async def something_breaks(self) -> None:
        """Does not tell what breaks. It checks that the graph, which the web UI draws, leads there."""
        _, broken = self._mesh.instances_of("payments")
        assert broken.app is not None
        self._tell.say("this time, ejection is turned off, so the sidecars do not avoid the broken instance")
        mark = self._traffic.mark()
        broken.app.signal(signal.SIGUSR1)

        def graph_shows_it() -> bool:
            graph = self._registry.graph()
            states = {(edge["Source"], edge["Destination"]): edge["State"] for edge in graph["Edges"]}
            origins = (service for service in graph["Services"] if service["Origin"])
            blamed = [[it["ID"] for it in service["SickInstances"]] for service in origins]
            return states.keys() == EDGES and states[DENIED_EDGE] == "denied" and blamed == [[broken.id]]

        with self._tell.waiting("the sidecars report their calls"):
            await self._mesh.wait(graph_shows_it, "the graph to show all edges, and where failures begin")
        calls = await self._traffic.until(
            lambda calls: bool(failures(calls)), mark, "purchases fail", SETTLE_DEADLINE_S
        )
        if critical := await asyncio.to_thread(self._registry.critical):
            raise StepFailed(f"health checks fail: {', '.join(critical)}")
        self._tell.proved(f"every health check passes, yet purchases fail: {_failed(calls)}")
        self._tell.proved(f"the graph has all {len(EDGES)} edges, and names the instance that is to blame")

    async def _answered_by_all(self) -> list[Outcome]:
        """A sample of calls once every instance answers."""
        everyone = {instance.id for instance in self._orders}
        all_answer = only_from(everyone, SAMPLE_CALLS)
        what = "calls answered by all instances"
        await self._traffic.until(all_answer, self._traffic.mark(), what, SETTLE_DEADLINE_S)
        # The first sample favours the instances that connected first. The second shows the balance.
        return await self._traffic.until(all_answer, self._traffic.mark(), what, SETTLE_DEADLINE_S)

    @property
    def _orders(self) -> list[Instance]:
        return self._mesh.instances_of("orders")

    @property
    def _registry(self) -> Registry:
        return self._mesh.registry

    async def _intend(self, action: str) -> None:
        await asyncio.to_thread(self._registry.intend, "web", "orders", action)

    async def _stream_ends_denied(self, ticks: AsyncIterator[shop_pb2.Tick], start: float) -> float:
        """Seconds from `start` until the stream ended with PERMISSION_DENIED."""
        try:
            async with asyncio.timeout(SETTLE_DEADLINE_S):
                async for _ in ticks:
                    pass
        except grpc.aio.AioRpcError as error:
            if error.code() is DENIED:
                return time.monotonic() - start
            raise StepFailed(f"the open stream ended with {error.code().name}: {error.details()}") from error
        except TimeoutError as error:
            raise StepFailed(f"the stream stayed open for {SETTLE_DEADLINE_S:g} s after the deny") from error
        raise StepFailed("the open stream ended with OK")

    def _deny_was_quick(self, what: str, seconds: float) -> None:
        if seconds > DENY_DEADLINE_S:
            raise StepFailed(f"{what} {seconds:.2f} s after the deny; {DENY_DEADLINE_S:g} s is the limit")
        self._tell.proved(f"deny: {what} {seconds * 1000:.0f} ms later")

    async def _leave(self, mark: int, remaining: set[str], leaver: str) -> list[Outcome]:
        with self._tell.waiting(f"calls go on until {leaver} gets none of {SAMPLE_CALLS} in a row"):
            return await self._traffic.until(
                only_from(remaining, SAMPLE_CALLS), mark, f"{leaver} leaves the pool", SETTLE_DEADLINE_S
            )

    @staticmethod
    async def _set_unavailable(port: int, unavailable: bool) -> None:
        async with grpc.aio.insecure_channel(f"{HOST}:{port}") as channel:
            await shop_pb2_grpc.FaultsStub(channel).Set(shop_pb2.FaultsRequest(unavailable=unavailable))


def _failed(calls: list[Outcome]) -> str:
    failed = failures(calls)
    return f"{len(failed)} of {len(calls)}" + (f" ({tally(failed)})" if failed else "")
