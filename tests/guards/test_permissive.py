"""A permissive service, as its callers without a sidecar and its operators see it."""

import asyncio
import socket
from contextlib import AsyncExitStack, suppress

import aiohttp
import pytest
from h2.connection import H2Connection
from h2.events import ResponseReceived

from registry.catalog.tables.changes import HISTORY_HEAD
from registry.mesh.compile import ProxyCompiler, Settings
from registry.xds.compile import compile_xds
from sidecar.h2 import frames
from sidecar.h2.errors import ErrorCode
from sidecar.policy.compile import compile_snapshot
from sidecar.proxy.inbound import PLAINTEXT_CALLERS_MAX
from sidecar.proxy.listener_set import PLAINTEXT
from tests.guards.draws import JWT, MAY_OPEN, PERMISSIVE, TOKEN
from tests.sidecar.gateways.jwt_rules import PROVIDER
from tests.support.control_plane.registry import running_registry
from tests.support.data_plane.http1 import calling
from tests.support.data_plane.ingress import definition
from tests.support.refusals import id_in
from tests.support.waiting import until
from tests.traffic.traffic_mesh import App, TrafficMesh
from weft.protocol.data_planes import Plane
from weft.protocol.features import SIDECAR_FEATURES, XDS_FEATURES

ADDRESS = "127.0.0.2"
STRICT = {"Kind": "service-defaults", "Name": "api"}
OPEN = STRICT | PERMISSIVE
DENY = {"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "*", "Action": "deny"}]}
IS_OPEN = "api is open"


class Site(TrafficMesh):
    async def begin(self):
        self.application = App("a", "12")
        await self.application.restart()
        self.stack.push_async_callback(self.application.stop)
        await self.start(definition("api", self.application.port) | {"ID": "a", "Address": ADDRESS})
        await self.write(MAY_OPEN)

    def is_open(self):
        return PLAINTEXT in self.engines["a"].bound_listeners()

    async def open(self, *entries):
        await self.write(OPEN, *entries)
        await until(self.is_open)

    async def status(self, headers=None, source="127.0.0.1"):
        """Of a plaintext request, or 0 if the port is closed."""
        lines = "".join(f"{name}: {value}\r\n" for name, value in (headers or {}).items())
        try:
            reader, writer = await asyncio.open_connection(
                ADDRESS, self.application.port, local_addr=(source, 0)
            )
        except ConnectionRefusedError:
            return 0
        writer.write(f"GET / HTTP/1.1\r\nHost: api\r\n{lines}\r\n".encode())
        status = int((await reader.readline()).split()[1])
        writer.close()
        return status

    async def answer(self, method, path, body=None):
        """The status, and the headers and the body as one text."""
        status, *headers, answer = await self.client.call(method, path, body)
        return status, f"{headers} {answer.decode()}"

    def compiled(self, instance="a", known=SIDECAR_FEATURES):
        state = self.client.registry.log.view()
        return ProxyCompiler(Settings(True)).resources(state, f"dc1/n1/{instance}", known)


@pytest.fixture
async def site(tmp_path):
    async with running_registry() as client, AsyncExitStack() as stack:
        site = Site(client, tmp_path, stack)
        site.http = await stack.enter_async_context(aiohttp.ClientSession(timeout=aiohttp.ClientTimeout()))
        await site.begin()
        yield site


async def test_plaintext_bypasses_intentions_until_strict_ends_its_connections(site, virtual_clock):
    await site.caller()
    assert await site.status() == 0
    await site.open(DENY)
    assert (await site.status(), await site.call()) == (200, "denied")
    async with AsyncExitStack() as stack:
        http, tcp, idle, silent = [
            await stack.enter_async_context(calling(site.application.port, ADDRESS)) for _ in range(4)
        ]
        http[1].write(b"GET /watch HTTP/1.1\r\nHost: api\r\n\r\n")
        tcp[1].write(b"\0\0\0\0")
        await http[0].readuntil(b"\r\n\r\n")
        assert await tcp[0].read(1) == b"a"
        idle[1].write(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n")
        await idle[0].readuntil(b"\r\n\r\n")
        await site.write(STRICT)
        for reader, _ in http, tcp, idle, silent:
            with virtual_clock.within(1), suppress(ConnectionResetError):
                await reader.read()  # returns only at the end of the connection
    assert await site.status() == 0


async def test_caller_of_a_crashed_application_gets_no_answer(site):
    await site.open()
    async with calling(site.application.port, ADDRESS) as (reader, writer):
        await site.application.stop()
        writer.write(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n")
        with pytest.raises(ConnectionResetError):
            await reader.read()


async def test_http2_caller_is_served_without_its_claimed_identity(site):
    await site.open(DENY)
    client = H2Connection()
    client.initiate_connection()
    head = {":method": "GET", ":scheme": "http", ":authority": "api", ":path": "/"}
    client.send_headers(1, [*head.items(), ("x-forwarded-client-cert", "URI=forged")], end_stream=True)
    await site.write(OPEN | {"Protocol": "http"})
    async with calling(site.application.port, ADDRESS) as (reader, writer):
        writer.write(client.data_to_send())
        responses = []
        while not responses:
            data = await reader.read(65536)
            assert data
            responses = [it for it in client.receive_data(data) if isinstance(it, ResponseReceived)]
    assert (b":status", b"200") in responses[0].headers
    assert b"client-cert" not in site.application.heads[-1]


async def test_jwt_requirement_and_rate_limit_apply(site):
    limit = {"Name": "each", "RequestsPerSecond": 0.001, "Burst": 1, "PerCaller": True}
    await site.open(PROVIDER, DENY | JWT, {"Kind": "service-rate-limits", "Name": "api", "Limits": [limit]})
    assert [await site.status(it) for it in (None, TOKEN, TOKEN)] == [401, 200, 429]
    assert await site.status(TOKEN, "127.0.0.3") == 200


async def test_unusable_guard_closes_the_port(site):
    await site.open(PROVIDER, DENY | JWT)
    resources = site.compiled()
    assert compile_snapshot(resources, 1).inbound.plaintext
    del resources[f"jwt-provider/{PROVIDER['Name']}"]
    assert not compile_snapshot(resources, 1).inbound.plaintext


async def test_port_is_held_only_while_the_application_listens(site):
    await site.application.stop()
    await site.write(OPEN)
    await asyncio.sleep(3)
    assert not site.is_open()
    await site.application.restart()
    await until(site.is_open)
    assert await site.status() == 200
    await site.application.stop()
    await until(lambda: not site.is_open())


async def test_draining_port_serves_until_the_application_ends_and_then_sends_callers_away(site):
    await site.open()
    await site.client.put("/v1/agent/service/maintenance/a-sidecar-proxy?enable=true")
    await site.write()
    await asyncio.sleep(5)
    assert await site.status() == 200
    client = H2Connection()
    client.initiate_connection()
    async with calling(site.application.port, ADDRESS) as (reader, writer):
        writer.write(client.data_to_send())
        assert await reader.read(1)
        await site.application.stop()
        await reader.readuntil(frames.goaway(frames.STREAM_ID_MAX, ErrorCode.NO_ERROR))
    assert await site.status() == 0
    await site.application.restart()
    await until(site.is_open)


async def test_taken_port_is_retried_while_mesh_calls_pass(site):
    await site.caller()
    with socket.create_server((ADDRESS, site.application.port)):
        await site.write(OPEN)
        await until(lambda: PLAINTEXT in site.engines["a"].unbound_listeners())
        assert await site.call() == "a"
    await until(site.is_open)
    assert await site.status() == 200


async def test_sidecar_starts_though_the_port_is_taken(site):
    await site.write(OPEN)
    with socket.create_server((ADDRESS, 0)) as other:
        own = definition("api", other.getsockname()[1]) | {"ID": "b", "Address": ADDRESS}
        own["Connect"]["SidecarService"]["Proxy"]["LocalServicePort"] = site.application.port
        await site.start(own)
        assert PLAINTEXT in site.engines["b"].unbound_listeners()


async def test_names_of_callers_are_bounded(site):
    await site.open()
    for number in range(PLAINTEXT_CALLERS_MAX + 5):
        assert await site.status(source=f"127.0.1.{number + 1}") == 200
    calls = {it.call.source: it.requests for it in site.engines["a"].telemetry.all_series.values()}
    assert (calls["(plaintext 127.0.1.1)"], calls["(plaintext)"]) == (1, 5)


async def test_mode_of_a_registration_opens_nothing(site):
    own = definition("api", site.application.port) | {"ID": "b", "Address": "127.0.0.3"}
    own["Connect"]["SidecarService"]["Proxy"] |= PERMISSIVE
    await site.start(own)
    assert site.engines["b"].snapshot.inbound.plaintext is None


async def test_proxy_that_cannot_listen_says_so(site):
    await site.open()
    await site.start(definition("api", site.application.port) | {"ID": "b", "Address": "127.0.0.1"})
    assert not site.compiled()["proxy"].proxy.left_out
    (line,) = site.compiled("b")["proxy"].proxy.left_out
    assert "stays strict" in line
    for plane in Plane.ENVOY, Plane.GRPC_GO:
        compiled = compile_xds(site.compiled(known=XDS_FEATURES).values(), plane, now_unix_ms=1, listeners=[])
        assert "MutualTLSMode" in str(compiled.gaps)


async def test_mesh_entry_gates_only_the_change_to_permissive(site):
    await site.open()
    status, said = await site.answer("PUT", "/v1/config", {"Kind": "mesh"})
    assert status == 200 and "does not close api" in said
    assert (await site.answer("PUT", "/v1/config", OPEN | {"MaxInboundConnections": 9}))[0] == 200
    await site.write(STRICT)
    last = site.client.registry.log.view()[HISTORY_HEAD].last
    for request in (
        ("PUT", "/v1/config", OPEN),
        ("PUT", "/v1/mesh/apply", {"Entries": [OPEN]}),
        ("PUT", f"/v1/mesh/undo/{last}"),
    ):
        status, said = await site.answer(*request)
        assert status >= 400 and "AllowEnablingPermissiveMutualTLS" in said, request
    both = {"Entries": [OPEN, MAY_OPEN]}
    both["Accept"] = [id_in((await site.answer("PUT", "/v1/mesh/apply", both))[1])]
    assert (await site.answer("PUT", "/v1/mesh/apply", both))[0] == 200


async def test_answers_say_that_the_service_is_open(site):
    await site.caller()
    requests = (
        ("PUT", "/v1/config", DENY),
        ("GET", "/v1/mesh/ignored"),
        ("GET", "/v1/connect/intentions/check?source=web&destination=api&guards"),
    )
    assert not [it for it in requests if IS_OPEN in (await site.answer(*it))[1]]
    assert IS_OPEN not in await site.explain("web", "api")
    assert (
        "without an identity to api" in (await site.answer("POST", "/v1/mesh/plan", {"Entries": [OPEN]}))[1]
    )
    for request in ("POST", "/v1/mesh/plan", {"Entries": [OPEN]}), ("PUT", "/v1/config", OPEN), *requests:
        assert IS_OPEN in (await site.answer(*request))[1], request
    assert IS_OPEN in await site.explain("web", "api")
