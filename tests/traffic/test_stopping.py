"""Not ready is not dead, and an idle connection is not an open request."""

import asyncio

import pytest

from registry.rpc.drains import format_progress
from sidecar.control_plane.drain_reports import DrainReports
from weft_instance.supervisor.instance import Instance

DRAIN = "/v1/agent/service/maintenance/a-sidecar-proxy?enable=true&reason=draining"


@pytest.mark.invariant("liveness")
@pytest.mark.system
async def test_unready_instance_stays_registered_while_supervisor_sends_heartbeats(mesh):
    for name in "alive", "plain":
        await mesh.client.put("/v1/agent/service/register", Instance("api", name).definition())
    for _ in range(30):
        await mesh.client.put("/v1/agent/check/fail/service:alive?alive=true")
        await mesh.client.call("PUT", "/v1/agent/check/fail/service:plain")
        await asyncio.sleep(10)
    assert [it["ServiceID"] for it in await mesh.client.get("/v1/catalog/service/api")] == ["alive"]
    await asyncio.sleep(100)
    assert not await mesh.client.get("/v1/catalog/service/api")


async def test_drain_waits_for_active_but_not_idle_tcp_connections(mesh, virtual_clock):
    (a,) = await mesh.instances("a")
    await mesh.caller()
    await mesh.dial()
    _, reader, writer = await mesh.dial()
    writer.write(b"\0slow")
    await mesh.client.put(DRAIN)
    await mesh.write()
    sent = []
    (reports := DrainReports(mesh.engines["a"].telemetry, sent.append)).set_draining(True)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(reports.run(), 5)
    assert format_progress(sent[-1]) == "0 requests open, 0 begun since, 1 connections in use"
    asyncio.get_running_loop().call_later(6, a.writers[-1].write, b"rows")
    with virtual_clock.within(11):
        assert (await asyncio.gather(mesh.engines["a"].drain(30), reader.read(9)))[1] == b"rows"


async def test_drain_finishes_once_data_from_closed_app_connection_is_delivered(mesh, virtual_clock):
    (a,) = await mesh.instances("a")
    await mesh.caller()
    _, reader, _ = await mesh.dial()
    a.writers[-1].write(b"bye")
    a.writers[-1].close()
    with virtual_clock.within(4):
        await mesh.engines["a"].drain(30)
    assert await reader.read() == b"bye"
