"""Spans reach a collector whose name has a silent address."""

import asyncio
import socket

import pytest

from sidecar.spans import SpanMaker
from sidecar.telemetry.otlp import exporter_for
from tests.support.faults.multi_address_hosts import CLOSED, LIVE, NAME, SILENT, resolve, silent
from tests.support.identity.key_server import KeyServer, answer
from tests.support.protocols.otlp import ended, http_collector


def exports(exporter):
    return exporter.export(SpanMaker("web", "dc1/n/web-1").spans([ended()])).name == "SUCCESS"


@pytest.fixture
async def server(tmp_path, monkeypatch):
    """Its certificate names localhost."""
    running = await KeyServer(tmp_path).start()
    running.says = answer(b"")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", running.trust)
    yield running
    await running.stop()


async def test_unresponsive_address_is_skipped_and_host_header_is_kept(server, monkeypatch):
    resolve(monkeypatch, SILENT, LIVE, name="localhost")
    exporter = exporter_for(f"https://localhost:{server.port}", lambda _: None)
    waited_for, connect = [], socket.socket.connect

    def noting(self, address):
        if self.getblocking():
            waited_for.append(address[0])
        connect(self, address)

    with silent(server.port):
        monkeypatch.setattr(socket.socket, "connect", noting)
        assert await asyncio.to_thread(exports, exporter)
    exporter.shutdown()
    assert waited_for == [LIVE]
    assert b"\r\nHost: localhost:%d\r\n" % server.port in server.asked[0]


async def test_chosen_address_must_pass_tls_hostname_check(server, monkeypatch):
    resolve(monkeypatch, CLOSED, LIVE)
    monkeypatch.setattr("sidecar.telemetry.otlp.TIMEOUT_S", 0.5)
    exporter = exporter_for(f"https://{NAME}:{server.port}", lambda _: None)
    assert not await asyncio.to_thread(exports, exporter)
    exporter.shutdown()
    assert not server.asked


def test_chosen_address_is_reused_during_dns_outage(monkeypatch):
    monkeypatch.setattr("sidecar.telemetry.racing_adapter.LOOK_UP_EVERY_S", 0.0)
    resolve(monkeypatch, CLOSED, LIVE)
    look_up = socket.getaddrinfo
    with http_collector() as received:
        exporter = exporter_for(received.endpoint.replace(LIVE, NAME), lambda _: None)
        assert exports(exporter)

        def failing(host, *more, **named):
            if host == NAME:
                raise socket.gaierror
            return look_up(host, *more, **named)

        monkeypatch.setattr(socket, "getaddrinfo", failing)
        assert exports(exporter)
        exporter.shutdown()
    assert len(received.spans()) == 2
