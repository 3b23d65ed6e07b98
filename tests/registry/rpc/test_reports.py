"""Canaries and experiments are decided by what sidecars report: over real streams, some of them with lies."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest

from registry.measurements import report_interval
from tests.support.control_plane.canaries import CANARY, RESOLVER, ended, write
from tests.support.control_plane.experiments import one, start
from tests.support.control_plane.mesh_streams import begun
from tests.support.control_plane.registry import Client, running_registry
from tests.support.waiting import until
from weft.kernel.aio import Tasks
from weft.pb.mesh.v1.observe_pb2 import Ended, Measurement, Measurements, Observation

pytestmark = pytest.mark.usefixtures("short_rounds")

V2 = "v2.orders.default.default.dc1"
SUBSETS = {name: {"Filter": f"Service.Meta.version == {name}"} for name in ("v1", "v2")}
QUICK = {"Steps": [100], "Interval": "1s", "MinRequests": 10}
STATUSES = {"good": (2, 0), "failed": (2, 14), "refused": (4, -1)}


def calls(**counts: int) -> Measurement:
    """Numbers by how the calls ended."""
    told = [Ended(status_class=STATUSES[it][0], grpc_status=STATUSES[it][1], requests=count)
            for it, count in counts.items()]  # fmt: skip
    return Measurement(ended=told, fine_latency=sum(counts.values()).to_bytes(4, "little"))


def made(**counts: int) -> Measurement:
    """To the new version, as their caller tells of them."""
    call = calls(**counts)
    call.side, call.peer, call.target = Measurement.SIDE_OUTBOUND, "orders", V2
    return call


def answered(caller: str = "web", **counts: int) -> Measurement:
    call = calls(**counts)
    call.side, call.peer = Measurement.SIDE_INBOUND, caller
    return call


class Sidecars:
    """Those of a registry where only `web` may call `orders`. Each goes on to tell the same."""

    def __init__(self, client: Client, channel: Any, tasks: Tasks) -> None:
        self.client = client
        self._channel = channel
        self._tasks = tasks

    async def tell(self, service: str, *told: Measurement, number: int = 1, version: str = "") -> None:
        definition = {"Name": service, "ID": f"{service}-{number}", "Port": 1, "Meta": {"version": version},
                      "Connect": {"SidecarService": {"Checks": []}}}  # fmt: skip
        credential = await self.client.credential(definition)
        if told:
            stream = await begun(self._channel, credential.metadata())
            self._tasks.spawn(
                self._go_on(stream, Observation(measurements=Measurements(calls=told))), service
            )

    async def _go_on(self, stream: Any, told: Observation) -> None:
        while True:
            await stream.write(told)
            await asyncio.sleep(0.1)

    async def canary(self, **changed: Any) -> None:
        await self.tell("orders", number=9, version="v1")  # a rollback needs somewhere to go
        await write(self.client, CANARY, **(QUICK | changed))


@pytest.fixture
async def sidecars() -> AsyncIterator[Sidecars]:
    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(running_registry(default_allow=False))
        await write(client, RESOLVER, Subsets=SUBSETS)
        await client.put("/v1/connect/intentions/exact?source=web&destination=orders", {"Action": "allow"})
        channel = await stack.enter_async_context(client.channel())
        tasks = Tasks()
        stack.push_async_callback(tasks.close)
        yield Sidecars(client, channel, tasks)


async def test_reports_from_one_caller_and_one_instance_promote_canary(sidecars: Sidecars) -> None:
    await sidecars.tell("web", made(good=5))
    await sidecars.tell("orders", answered(good=5), version="v2")
    await sidecars.canary()
    await ended(sidecars.client, "promoted")


async def test_reports_from_one_caller_and_one_instance_roll_back_canary(sidecars: Sidecars) -> None:
    await sidecars.tell("web", made(good=2, failed=3))
    await sidecars.tell("orders", answered(good=2, failed=3), version="v2")
    await sidecars.canary(Interval="1h", Steps=[50])
    status = await ended(sidecars.client, "rolled-back")
    assert "calls failed (60.00%), but the limit is 1 %" in status["History"][-1]["Reason"]


async def test_backlog_of_other_reports_does_not_hold_up_a_canary(sidecars: Sidecars, monkeypatch) -> None:
    monkeypatch.setattr(report_interval, "REPORTS_PER_S", 0)  # as in a large mesh
    monkeypatch.setattr(sidecars.client.registry.mesh._reports.usual, "wait_turn", asyncio.Event().wait)
    await sidecars.canary(Interval="1h", Steps=[50])
    await sidecars.tell("orders", answered(good=5), version="v2")
    aggregator = sidecars.client.registry.aggregator
    await until(lambda: aggregator.calls_to({"orders"}, 60), "the reports of the canary's instances")


async def test_fake_failure_reports_from_one_caller_do_not_block_healthy_canary(sidecars: Sidecars) -> None:
    await sidecars.tell("web", made(failed=1000), number=2)
    await sidecars.tell("web", made(good=5))
    await sidecars.tell("orders", answered(good=5), version="v2")
    await sidecars.canary()
    await ended(sidecars.client, "promoted")


@pytest.mark.system
async def test_fake_success_reports_from_one_caller_do_not_promote_failing_canary(sidecars: Sidecars) -> None:
    await sidecars.tell("web", made(good=1000))
    await sidecars.tell("orders", answered(good=5, failed=5), version="v2")
    await sidecars.canary(Patience="2s")
    status = await ended(sidecars.client, "rolled-back")
    assert "in doubt, as only callers or only instances report it: " in status["History"][-1]["Reason"]


@pytest.mark.system
async def test_reported_calls_from_unauthorized_caller_count_for_nothing(sidecars: Sidecars) -> None:
    """Neither as a caller, nor by the word of the called side about it."""
    await sidecars.tell("stranger", made(good=1000))
    await sidecars.tell("orders", answered("stranger", good=1000), version="v2")
    await sidecars.canary(Patience="2s")
    status = await ended(sidecars.client, "rolled-back")
    assert "0 of 10 calls that are needed" in status["History"][-1]["Reason"]
    graph = await sidecars.client.get("/v1/mesh/graph")
    assert [(edge["Source"], edge["State"]) for edge in graph["Edges"]] == [("stranger", "forbidden")]
    assert not any(service["Requests"] for service in graph["Services"])


async def test_denied_calls_appear_in_graph(sidecars: Sidecars) -> None:
    await sidecars.tell("stranger", made(refused=5))

    async def shown() -> Any:
        return (await sidecars.client.get("/v1/mesh/graph"))["Edges"]

    (edge,) = await until(shown, "the refused calls")
    assert (edge["Source"], edge["Destination"], edge["Errors"]) == ("stranger", "orders", 0)


async def test_one_instances_reports_cannot_mask_experiment_errors(sidecars: Sidecars) -> None:
    await sidecars.tell("orders", answered(good=10**6))
    await sidecars.tell("orders", answered(good=5, failed=5), number=2)
    await start(sidecars.client, StopIf=["error-rate>20%"])

    async def is_over() -> bool:
        return (await one(sidecars.client))["Status"] == "ended"

    await until(is_over, "the experiment is stopped")
    assert "error-rate of orders without the instance" in (await one(sidecars.client))["Reason"]
