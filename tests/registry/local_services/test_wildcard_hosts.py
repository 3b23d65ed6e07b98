"""`0.0.0.0`, `[::]` and no host mean loopback, for a check of this machine alone.

Everything that listens here listens on loopback, and was started by the test.
"""

import json
import socket
from contextlib import asynccontextmanager

import grpc
import pytest
from aiohttp import web
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_health.v1.health import aio as health_aio

from registry.catalog.tables.checks import CRITICAL, PASSING, Check, CheckDefinition
from registry.local_services.probes import Prober
from registry.local_services.wildcard_hosts import map_to_loopback
from tests.registry.local_services.probing import ELSEWHERE, SOON, becomes, listening, output_of, register
from tests.support.identity.pki import self_signed_pem
from tests.support.real_processes.agents import running_agents
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.waiting import eventually

HOSTS = ("", "0.0.0.0", "[::]", "[::ffff:0.0.0.0]")


def check(kind, target, *, from_elsewhere=False, **more):
    definition = CheckDefinition(timeout_ms=5000, **{kind: target}, **more)
    return Check("n1", "c", "c", type=kind, definition=definition, from_elsewhere=from_elsewhere)


@asynccontextmanager
async def grpc_server(*, tls=None):
    server, health = grpc.aio.server(), health_aio.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(health, server)
    await health.set("closed", health_pb2.HealthCheckResponse.NOT_SERVING)
    if tls:
        chain, key = tls
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, chain)]))
    else:
        port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        yield port
    finally:
        await server.stop(None)


async def test_unspecified_host_means_loopback_only_for_local_checks():
    async with listening() as (http, _), grpc_server() as h2:
        for host in HOSTS:
            targets = {"http": f"http://{host}:{http}/", "tcp": f"{host}:{http}"}
            targets |= dict.fromkeys(("grpc", "h2ping"), f"{host}:{h2}")
            for kind, target in targets.items():
                found = await Prober().probe(check(kind, target, h2ping_plaintext=True))
                assert found.status == PASSING, (kind, target, found)
            for kind, target in (targets | {"udp": f"{host}:{h2}"}).items():
                found = await Prober().probe(check(kind, target, from_elsewhere=True), ["0.0.0.0"])
                assert (found.status, "means loopback" in found.output) == (CRITICAL, True)


async def test_udp_check_without_host_probes_loopback():
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", 0))
        definition = CheckDefinition(timeout_ms=1000, udp=f":{udp.getsockname()[1]}")
        await Prober().probe(Check("n1", "c", "c", type="udp", definition=definition))
        assert udp.recvfrom(1, socket.MSG_DONTWAIT)[0] == b""


@pytest.mark.parametrize(
    ("kind", "given", "tried"),
    [
        ("http", "http://0.0.0.0/a?b=0.0.0.0", ["http://127.0.0.1/a?b=0.0.0.0"]),
        ("http", "https://u:p@:8443?x", ["https://u:p@127.0.0.1:8443?x"]),
        ("http", "http://0.0.0.0@web/", ["http://0.0.0.0@web/"]),
        ("grpc", "[::]:80/a:b", ["[::1]:80/a:b", "127.0.0.1:80/a:b"]),
        ("udp", ":53", ["127.0.0.1:53"]),
        ("tcp", "0.0.0.0.example:80", ["0.0.0.0.example:80"]),
    ],
)
def test_rewriting_check_target_to_loopback_changes_only_host(kind, given, tried):
    assert [getattr(it, kind) for it in map_to_loopback(check(kind, given))] == tried


async def test_api_accepts_check_target_with_empty_host(client):
    async with listening() as (port, seen):
        for given in ({"TCP": f":{port}"}, {"HTTP": f"http://:{port}/health", "Header": {"X": None}}):
            await register(client, {"Name": "web", "Check": given | SOON})
            await becomes(client, "service:web", PASSING)
            await register(client, {"Name": "web", "Check": given | SOON}, **ELSEWHERE)
            await becomes(client, "service:web", CRITICAL)
            assert "registered over the network" in await output_of(client, "service:web")
        assert set(seen) == {"/health"}


@pytest.mark.system
def test_agent_persists_whether_check_was_registered_remotely(tmp_path):
    def outputs():
        return {it["ServiceID"]: it["Output"] for it in agent.ok("GET", "/v1/agent/checks").values()}

    folder = tmp_path / "agent.d"
    folder.mkdir()
    with socket.socket() as listener, running_servers(tmp_path, 1) as cluster:
        listener.bind(("127.0.0.1", 0))
        port = listener.getsockname()[1]
        given = {"TCP": f":{port}", "Interval": "1s"}
        (folder / "file.json").write_text(json.dumps({"service": {"name": "file", "check": given}}))
        with running_agents(cluster, 1, "--config-dir", str(folder)) as (agent,):
            for name, headers in (("here", {}), ("there", ELSEWHERE)):
                body = {"Name": name, "Check": given}
                assert agent.call("PUT", "/v1/agent/service/register", body, TOKEN, **headers)[0] == 200
            agent.stop()
            listener.listen()
            agent.start()
            success = f"TCP connect 127.0.0.1:{port}: Success"
            eventually(lambda: outputs().get("file") == outputs().get("here") == success, "both pass")
            eventually(lambda: "means loopback" in outputs()["there"], "the third is refused")


async def test_grpc_check_supports_tls_skip_verify():
    async def probed(service, **more):
        found = await Prober().probe(check("grpc", f"127.0.0.1:{port}{service}", grpc_use_tls=True, **more))
        return found.status, found.output.partition(": ")[2]

    async with grpc_server(tls=self_signed_pem()) as port:
        assert (await probed(""))[0] == CRITICAL
        assert await probed("", tls_skip_verify=True) == (PASSING, "success")
        long_name = ".".join(["a" * 50] * 4)
        assert await probed("", tls_skip_verify=True, tls_server_name=long_name) == (PASSING, "success")
        assert await probed("/closed", tls_skip_verify=True) == (CRITICAL, "NOT_SERVING")
        assert (await probed("/unknown", tls_skip_verify=True))[0] == CRITICAL


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"])
async def test_grpc_check_verifies_name_against_given_roots(variable, tmp_path, monkeypatch):
    async def probed(name):
        given = check("grpc", f"127.0.0.1:{port}", grpc_use_tls=True, tls_server_name=name)
        return (await Prober().probe(given)).status

    chain, key = self_signed_pem("orders.example")
    (tmp_path / "root.pem").write_bytes(chain)
    monkeypatch.delenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", raising=False)
    monkeypatch.setenv(variable, str(tmp_path / "root.pem"))
    async with grpc_server(tls=(chain, key)) as port:
        assert [await probed(it) for it in ("orders.example", "other.example")] == [PASSING, CRITICAL]


async def test_http_check_output_is_not_compressed():
    async def answer(_):
        response = web.Response(text="all is well")
        response.enable_compression()
        return response

    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    found = await Prober().probe(check("http", f"http://127.0.0.1:{runner.addresses[0][1]}/"))
    await runner.cleanup()
    assert found.output.endswith("Output: all is well")
