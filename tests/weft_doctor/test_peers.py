"""`weft doctor` names the broken step between two clusters."""

import asyncio

import pytest

from registry.catalog.tables.peer_health import health_of
from tests.support.control_plane.peering import export, imported, invite, join
from tests.support.control_plane.registry import running_registry
from tests.support.processes import free_port
from tests.support.waiting import until
from weft_cli.program import run
from weft_doctor.peers import check_peering, handshake_failure
from weft_doctor.remedies import Remedies

UPSTREAM = {"DestinationName": "orders", "DestinationPeer": "west", "LocalBindPort": 9192}


async def register(client, name, port, *upstreams):
    sidecar = {"Port": port, "Proxy": {"Upstreams": upstreams}, "Check": {"TTL": "1h", "Status": "passing"}}
    await client.put(
        "/v1/agent/service/register", {"Name": name, "Port": 80, "Connect": {"SidecarService": sidecar}}
    )


@pytest.mark.parametrize("resolver", [{}, {"DefaultSubset": "v1", "Subsets": {"v1": {"OnlyPassing": True}}}])
@pytest.mark.system
async def test_doctor_reports_each_broken_peering_step(capsys, resolver):
    async def doctor(client):
        await asyncio.to_thread(run, ["doctor", "--http-addr", client.registry.http])
        return capsys.readouterr().out

    async with running_registry() as east:
        async with running_registry() as west:
            await register(east, "web", free_port(), UPSTREAM)
            await register(west, "orders", port := free_port())
            assert "web cannot call orders@west: there is no peering west" in await doctor(east)
            await invite(west)
            assert "the peering with east is pending" in await doctor(west)
            await join(east, west)
            assert "west does not export orders" in await doctor(east)
            await west.put("/v1/config", {"Kind": "service-resolver", "Name": "orders", **resolver})
            await export(west, "east", "orders")
            await imported(east, "west", "orders")
            assert "east sees orders, but no intention" in await doctor(west)
            assert f"orders@west does not answer at 127.0.0.1:{port}: no connection" in await doctor(east)
            host, _, tls_port = west.registry.grpc.rpartition(":")
            assert await asyncio.to_thread(handshake_failure, host, int(tls_port), "a.weft") == ""
        await until(lambda: not health_of(east.registry.log.view(), "west").is_live)
        assert "problem  the peering with west is failing" in await doctor(east)


@pytest.mark.parametrize(
    ("alert", "told"), [(112, "has no route"), (80, "cannot reach the instance"), (None, "check the link")]
)
async def test_gateway_tls_handshake_failure_is_explained(alert, told):
    async def refuse(reader, writer):
        await reader.read(65536)
        writer.write(bytes((21, 3, 3, 0, 2, 2, alert)) if alert else b"")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as server:
        assert told in await asyncio.to_thread(handshake_failure, *server.sockets[0].getsockname(), "a.weft")


async def test_gateways_are_excluded_from_no_allowed_callers_note(capsys):
    async with running_registry(default_allow=False) as client:
        await register(client, "web", free_port())
        await client.put("/v1/agent/service/register", {"Name": "edge", "Kind": "api-gateway"})
        with client.registry.proxies.track_subscription(f"dc1/{client.registry.node}/edge", "edge", "1"):
            await asyncio.to_thread(run, ["doctor", "--http-addr", client.registry.http])
    assert "nobody may call web;" in capsys.readouterr().out


def test_warning_that_the_server_calls_a_fault_is_a_problem():
    link = {"ExportedNotAllowed": [], "AllowedNotExported": [], "Warnings": ["a", "b"], "Faults": ["a"]}
    found = check_peering({"Name": "west", "State": "ACTIVE", "Link": link}, Remedies("vm1"))
    assert [finding.level for finding in found] == ["ok", "problem", "note"]
