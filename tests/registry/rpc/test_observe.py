"""Observations over real gRPC and TLS: for whoever holds a credential, and for servers of the cluster."""

from typing import Any

import grpc
import pytest

from registry.measurements.tally import Edge
from registry.rpc import observe
from tests.support.control_plane.mesh_streams import ORDERS, WEB, begun, code_of, ended
from tests.support.control_plane.registry import Client, mesh
from tests.support.waiting import until
from weft.pb.mesh.v1.observe_pb2 import Ended, Measurement, Measurements, Observation, ObservationRequest
from weft.pb.server.v1.server_pb2 import CallTally, ReportRequest
from weft.pb.server.v1.server_pb2_grpc import ServersStub


def observation(requests: int = 1, peer: str = "orders") -> Observation:
    call = Measurement(
        side=Measurement.SIDE_OUTBOUND,
        peer=peer,
        ended=[Ended(status_class=2, grpc_status=0, requests=requests)],
        fine_latency=requests.to_bytes(4, "little"),
    )
    return Observation(measurements=Measurements(calls=[call]))


def count(client: Client, edge: Edge) -> int:
    aggregator = client.registry.aggregator
    tally = aggregator.window.edges(aggregator._now()).get(edge)
    return tally.ended if tally else 0


async def test_calls_are_attributed_to_authenticated_service(client: Client) -> None:
    web, orders = await client.credential(WEB), await client.credential(ORDERS)
    async with client.channel() as channel:
        first = await begun(channel, web.metadata())
        second = await begun(channel, orders.metadata())
        await first.write(observation(3))
        await first.write(observation(2))
        await second.write(observation(7, peer="stock"))
        await until(lambda: count(client, Edge(False, "web", "orders")) == 5)
        await until(lambda: count(client, Edge(False, "orders", "stock")) == 7)


@pytest.mark.invariant("credentials")
async def test_observe_requires_credential(client: Client) -> None:
    async with client.channel() as channel:
        assert await ended(mesh(channel).Observe()) is grpc.StatusCode.UNAUTHENTICATED


@pytest.mark.invariant("revocation")
async def test_revoking_credential_ends_observe_stream(client: Client) -> None:
    web = await client.credential(WEB)
    async with client.channel() as channel:
        call = await begun(channel, web.metadata())
        await client.put("/v1/agent/service/deregister/web")
        assert await ended(call) is grpc.StatusCode.UNAUTHENTICATED


async def test_invalid_observation_ends_stream(client: Client) -> None:
    web = await client.credential(WEB)
    async with client.channel() as channel:
        call = await begun(channel, web.metadata())
        wrong = observation()
        wrong.measurements.calls[0].ended[0].grpc_status = 99
        await call.write(wrong)
        assert await ended(call) is grpc.StatusCode.INVALID_ARGUMENT


async def test_unknown_observation_kinds_are_skipped(client: Client) -> None:
    """Sidecars may be newer than servers."""
    web = await client.credential(WEB)
    async with client.channel() as channel:
        call = await begun(channel, web.metadata())
        await call.write(Observation.FromString(b"\xfa\x01\x00"))  # field 31, empty
        await call.write(observation())
        await until(lambda: count(client, Edge(False, "web", "orders")) == 1)


async def test_one_instance_has_a_bounded_number_of_streams(client: Client) -> None:
    web = await client.credential(WEB)
    async with client.channel() as channel:
        held = [await begun(channel, web.metadata()) for _ in range(4)]
        assert await ended(mesh(channel).Observe(metadata=(web.metadata(),))) is (
            grpc.StatusCode.RESOURCE_EXHAUSTED
        )
        held[0].cancel()

        async def again() -> bool:
            call = mesh(channel).Observe(metadata=(web.metadata(),))
            try:
                return isinstance(await call.read(), ObservationRequest)
            except grpc.aio.AioRpcError:
                return False

        await until(again, "the place of the stream that ended")


@pytest.mark.parametrize(("bound", "value"), [("MEASUREMENTS_EVERY_S", 3600.0), ("CALLS_PER_S", 0.001)])
async def test_flooding_sidecar_is_throttled(
    client: Client, monkeypatch: pytest.MonkeyPatch, bound: str, value: float
) -> None:
    monkeypatch.setattr(observe, bound, value)
    web = await client.credential(WEB)
    async with client.channel() as channel:
        call = await begun(channel, web.metadata())
        for _ in range(5):
            await call.write(observation())
        await until(lambda: count(client, Edge(False, "web", "orders")) == 1)
        await client.put("/v1/agent/service/deregister/web")
        assert await ended(call) is grpc.StatusCode.UNAUTHENTICATED
    assert count(client, Edge(False, "web", "orders")) == 1


# Between servers


@pytest.mark.parametrize("metadata", [(), (("weft-server", "guess"),), (("weft-server", ""),)])
async def test_report_rpc_rejects_non_servers(client: Client, metadata: Any) -> None:
    async with client.channel() as channel:
        stub: Any = ServersStub(channel)
        report = ReportRequest(calls=[CallTally(source="web", destination="orders", ended=1)])
        assert await code_of(stub.Report(report, metadata=metadata)) is grpc.StatusCode.UNAUTHENTICATED
    assert count(client, Edge(False, "web", "orders")) == 0


async def test_calls_reported_by_server_are_counted(client: Client) -> None:
    proof = client.registry.aggregator._proof.metadata()
    async with client.channel() as channel:
        stub: Any = ServersStub(channel)
        await stub.Report(
            ReportRequest(calls=[CallTally(source="web", destination="orders", ended=4)]), metadata=(proof,)
        )
    assert count(client, Edge(False, "web", "orders")) == 4
