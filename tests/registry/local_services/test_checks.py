"""Health checks as they run: TTL, HTTP, TCP, gRPC, alias."""

import asyncio

import grpc
import pytest
from aiohttp import web
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_health.v1.health import aio as health_aio  # type: ignore[attr-defined]

from registry.catalog.tables.checks import CRITICAL, PASSING, WARNING, Check, CheckDefinition
from registry.local_services.probes import OUTPUT_BYTES_MAX, Prober
from registry.local_services.status import CheckResult
from tests.registry.local_services.probing import SOON, becomes, http_server, prober
from tests.support.control_plane.registry import Client
from tests.support.processes import free_port
from tests.support.waiting import until


async def test_ttl_check_turns_critical_without_heartbeat(client: Client) -> None:
    await client.register({"Name": "web", "Check": {"TTL": "150ms"}})
    await client.put("/v1/agent/check/pass/service:web?note=well")
    await becomes(client, "service:web", CRITICAL)
    row = (await client.get("/v1/agent/checks"))["service:web"]
    assert row["Output"] == "TTL expired"
    await client.put("/v1/agent/check/update/service:web", {"Status": "warning", "Output": "slow"})
    assert (await client.get("/v1/health/checks/web"))[0]["Status"] == WARNING


async def test_heartbeat_cancels_retries_of_ttl_expiry_write(client: Client, monkeypatch) -> None:
    attempts = []

    async def fails_while_a_report_arrives(runner, running, outcome) -> bool:
        attempts.append(running.renewed.is_set())
        await runner.update_ttl("service:web", PASSING, "")
        return False

    monkeypatch.setattr(
        "registry.local_services.runner.CheckRunner._record_and_write", fails_while_a_report_arrives
    )
    await client.register({"Name": "web", "Check": {"TTL": "150ms"}})
    await until(lambda: len(attempts) >= 2)
    assert not any(attempts), "an expiry would have overwritten a newer report"


async def test_only_ttl_checks_accept_status_updates(client: Client) -> None:
    await client.register({"Name": "web", "Check": {"TCP": "127.0.0.1:1", "Interval": "10s"}})
    status, _, text = await client.call("PUT", "/v1/agent/check/pass/service:web")
    assert (status, text) == (500, b'CheckID "service:web" does not have associated TTL')
    status, _, text = await client.call("PUT", "/v1/agent/check/pass/none")
    assert status == 404
    assert text.startswith(b'Unknown check ID "none"')


async def test_http_check_status_reflects_response_code(client: Client) -> None:
    answers = {"status": 200}
    async with http_server(lambda _: web.Response(status=answers["status"], text="hello")) as url:
        await client.register({"Name": "web", "Check": {"HTTP": url, **SOON}})
        await becomes(client, "service:web", PASSING)
        assert "200 OK Output: hello" in (await client.get("/v1/agent/checks"))["service:web"]["Output"]
        answers["status"] = 429
        await becomes(client, "service:web", WARNING)
        answers["status"] = 500
        await becomes(client, "service:web", CRITICAL)


async def test_tcp_check_turns_critical_when_port_closes(client: Client) -> None:
    server = await asyncio.start_server(lambda _r, w: w.close(), "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    await client.register({"Name": "web", "Check": {"TCP": f"127.0.0.1:{port}", **SOON}})
    await becomes(client, "service:web", PASSING)
    server.close()
    await server.wait_closed()
    await becomes(client, "service:web", CRITICAL)


async def test_grpc_check_uses_standard_health_protocol(client: Client) -> None:
    server = grpc.aio.server()
    servicer = health_aio.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    await servicer.set("shop", health_pb2.HealthCheckResponse.SERVING)
    await client.register({"Name": "web", "Check": {"GRPC": f"127.0.0.1:{port}/shop", **SOON}})
    await becomes(client, "service:web", PASSING)
    await servicer.set("shop", health_pb2.HealthCheckResponse.NOT_SERVING)
    await becomes(client, "service:web", CRITICAL)
    await server.stop(None)


async def test_alias_check_mirrors_health_of_aliased_service(client: Client) -> None:
    sidecar = {"Checks": [{"AliasService": "web"}], "Port": 21000}
    definition = {"Name": "web", "Check": {"TTL": "60s"}, "Connect": {"SidecarService": sidecar}}
    await client.register(definition)
    await client.put("/v1/agent/check/pass/service:web")
    await becomes(client, "service:web-sidecar-proxy", PASSING)
    assert len(await client.get("/v1/health/connect/web?passing")) == 1
    await client.put("/v1/agent/check/fail/service:web")
    await becomes(client, "service:web-sidecar-proxy", CRITICAL)
    assert await client.get("/v1/health/connect/web?passing") == []


async def test_reregistration_keeps_check_status(client: Client) -> None:
    definition = {"Name": "web", "Check": {"TTL": "60s"}}
    await client.register(definition)
    await client.put("/v1/agent/check/pass/service:web?note=well")
    await client.register(definition | {"Tags": ["new"]})
    row = (await client.get("/v1/health/checks/web"))[0]
    assert (row["Status"], row["Output"], row["ServiceTags"]) == (PASSING, "well", ["new"])


async def test_reregistration_keeps_omitted_checks_unless_replacing(client: Client) -> None:
    await client.register(
        {"Name": "web", "Checks": [{"CheckID": "a", "TTL": "9s"}, {"CheckID": "b", "TTL": "9s"}]}
    )
    definition = {"Name": "web", "Checks": [{"CheckID": "a", "TTL": "9s"}]}
    await client.register(definition)
    assert set(await client.get("/v1/agent/checks")) == {"a", "b"}
    await client.put("/v1/agent/service/register?replace-existing-checks", definition)
    assert set(await client.get("/v1/agent/checks")) == {"a"}


async def test_critical_node_check_affects_all_services_on_node(client: Client) -> None:
    await client.register({"Name": "web"})
    await client.put("/v1/agent/check/register", {"Name": "disk", "TTL": "60s", "Status": "critical"})
    assert await client.get("/v1/health/service/web?passing") == []
    await client.put("/v1/agent/check/deregister/disk")
    assert len(await client.get("/v1/health/service/web?passing")) == 1


@pytest.mark.invariant("probes")
async def test_a_probe_never_reaches_a_metadata_service(metadata_address: str) -> None:
    async with prober() as probe:
        for kind, field, target in (
            ("http", "http", f"http://{metadata_address}/latest/meta-data/"),
            ("http", "http", f"http://[::ffff:{metadata_address}]/"),
            ("tcp", "tcp", f"{metadata_address}:80"),
            ("grpc", "grpc", f"{metadata_address}:80"),
        ):
            outcome = await probe(kind, **{field: target})
            assert outcome.status == CRITICAL
            assert "metadata address" in outcome.output


@pytest.mark.invariant("probes")
async def test_redirect_to_metadata_address_is_blocked(metadata_address: str) -> None:
    def redirect(_: web.BaseRequest) -> web.Response:
        return web.Response(status=302, headers={"Location": f"http://{metadata_address}/latest/"})

    async with http_server(redirect) as url, prober() as probe:
        outcome = await probe("http", http=url)
    assert outcome.status == CRITICAL
    assert "metadata address" in outcome.output


@pytest.mark.invariant("probes")
async def test_probe_output_is_truncated() -> None:
    async with http_server(lambda _: web.Response(body=b"x" * 1_000_000)) as url, prober() as probe:
        outcome = await probe("http", http=url)
    assert outcome.status == PASSING
    assert outcome.output.count("x") == OUTPUT_BYTES_MAX


@pytest.mark.invariant("probes")
async def test_probe_times_out() -> None:
    silent: list[asyncio.StreamWriter] = []
    server = await asyncio.start_server(lambda _, writer: silent.append(writer), "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    subject = Prober()
    definition = CheckDefinition(http=f"http://127.0.0.1:{port}/", timeout_ms=50)
    outcome = await subject.probe(Check("n", "c", "c", type="http", definition=definition))
    server.close()
    for writer in silent:
        writer.close()
        await writer.wait_closed()
    assert outcome == CheckResult(CRITICAL, "timed out after 0.05 s")


async def test_refused_connection_is_critical_with_reason() -> None:
    async with prober() as probe:
        for kind in ("http", "tcp", "grpc"):
            port = free_port()
            target = f"http://127.0.0.1:{port}/" if kind == "http" else f"127.0.0.1:{port}"
            outcome = await probe(kind, **{kind: target})
            assert outcome.status == CRITICAL
            assert outcome.output == f"connection refused on 127.0.0.1:{port}"
