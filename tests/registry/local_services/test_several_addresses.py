"""Checks of a name with several addresses. Every address here is on loopback."""

import socket
from collections.abc import AsyncIterator

import grpc
import pytest
from aiohttp import web
from grpc_health.v1 import health, health_pb2_grpc

from registry.catalog.tables.checks import CRITICAL, PASSING, Check, CheckDefinition
from registry.local_services.probes import Prober
from tests.registry.local_services.probing import http_server, prober
from tests.support.faults.multi_address_hosts import CLOSED, LIVE, NAME, SILENT, resolve, silent

KINDS = ("http", "tcp", "grpc", "h2ping")


@pytest.fixture
async def port(kind: str) -> AsyncIterator[int]:
    """A check of this kind passes at LIVE."""
    if kind == "http":
        async with http_server(lambda _: web.Response()) as url:
            yield int(url.rstrip("/").rpartition(":")[2])
        return
    server = grpc.aio.server()
    health_pb2_grpc.add_HealthServicer_to_server(health.aio.HealthServicer(), server)
    port = server.add_insecure_port(f"{LIVE}:0")
    await server.start()
    yield port
    await server.stop(None)


def definition(kind: str, port: int) -> dict[str, object]:
    target = f"http://{NAME}:{port}/" if kind == "http" else f"{NAME}:{port}"
    return {kind: target, "h2ping_plaintext": True}


@pytest.mark.parametrize("kind", KINDS)
async def test_check_tries_next_resolved_address_when_first_hangs(
    kind: str, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve(monkeypatch, SILENT, LIVE)
    with silent(port):
        async with prober() as probe:
            outcome = await probe(kind, **definition(kind, port))
    assert outcome.status == PASSING, outcome.output


@pytest.mark.parametrize("kind", KINDS)
async def test_check_reports_connection_refused_when_all_addresses_refuse(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve(monkeypatch, CLOSED, LIVE)
    with socket.socket() as closed:
        closed.bind((LIVE, 0))
        port = closed.getsockname()[1]
        async with prober() as probe:
            outcome = await probe(kind, **definition(kind, port))
    assert (outcome.status, outcome.output) == (CRITICAL, f"connection refused on {NAME}:{port}")


@pytest.mark.parametrize("kind", KINDS)
async def test_check_output_explains_why_all_addresses_are_forbidden(
    kind: str, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve(monkeypatch, LIVE, CLOSED)
    given = CheckDefinition(**definition(kind, port))
    outcome = await Prober().probe(Check("n", "c", "c", type=kind, definition=given, from_elsewhere=True))
    assert outcome.status == CRITICAL
    assert outcome.output.startswith(f"{LIVE} is loopback")
