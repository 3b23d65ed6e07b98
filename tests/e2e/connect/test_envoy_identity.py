"""Behind a real Envoy, the application receives what the guards' model says. Other protocols keep working."""

import asyncio
import base64
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing, suppress
from itertools import product

import grpc
import pytest

from tests.guards.callers_and_apps import OPEN, PLACES, CallersAndApps
from tests.guards.draws import CHECK, upstream_to
from tests.guards.model import FORGED, WAYS, Call, Forgery, Model
from tests.support.data_plane.http1 import calling
from tests.support.identity.tokens import jwks
from tests.support.processes import free_port
from tests.support.protocols.listener import HOST, listening
from tests.support.waiting import eventually

WAIT_S = 60
CLAIMS = b"X-Forwarded-Client-Cert: billing\r\nX-Claims: root\r\n"


@pytest.fixture(autouse=True)
def no_default_protocol(machine):
    machine.server.ok("DELETE", "/v1/config/proxy-defaults/global")


def put(machine, kind, name, **fields):
    machine.server.ok("PUT", "/v1/config", {"Kind": kind, "Name": name, **fields})


def start_caller(machine, service_id, upstreams, plane):
    caller = machine.add(service_id)
    caller.definition["Connect"]["SidecarService"]["Proxy"]["Upstreams"] = upstreams
    caller.register()
    return caller.start_envoy() if plane == "envoy" else caller.start_sidecar()


def unread_ports(machine, service):
    rows = machine.server.ok("GET", f"/v1/mesh/proxies?unread&service={service}")["Proxies"]
    return {name for it in rows for name in it["UnreadPorts"]}


async def settled(differences):
    """Waits for the proxies, and returns what still differs."""
    found, end = "no answer", time.monotonic() + WAIT_S
    while found and time.monotonic() < end:
        with suppress(TimeoutError):  # a starting Envoy accepts connections before it serves them
            found = await differences()
        await asyncio.sleep(0.1)
    return found


@pytest.mark.invariant("caller")
async def test_caller_cannot_make_forged_headers_pass_envoy(machine):
    site, calls = CallersAndApps(), product(["web"], PLACES, [False], ["", "guest"])
    forgeries = [Forgery(Call(*call), way) for call, way in product(calls, WAYS)]

    def start(http, admin, auth):
        put(machine, "service-intentions", "*", Sources=[{"Name": "*", "Action": "allow"}])
        orders = machine.add("orders")
        del orders.definition["Port"]
        orders.definition["Ports"] = [
            {"Name": "http", "Port": http, "Default": True},
            {"Name": "admin", "Port": admin},
        ]
        orders.register()
        orders.start_envoy()
        machine.add("auth", port=auth).start_sidecar()
        for way, plane in zip(WAYS, ("weft", "weft", "envoy", "envoy"), strict=True):
            upstreams = [upstream_to(it, way, site.ports[it, way]) for it in PLACES]
            start_caller(machine, f"web-{way}", upstreams, plane)

    async def differences():
        return [(it, got) for it in forgeries if (got := await site.receives(it)) != model.receives(it)]

    async with AsyncExitStack() as stack:
        await asyncio.to_thread(start, *await site.listen(stack))
        for protocol, admin in ("", {}), ("", CHECK), ("tcp", CHECK), ("http", {"Protocol": "tcp"}):
            defaults = {"Protocol": protocol, "Ports": [{"Name": "admin", **admin}]}
            model = Model(OPEN | {("service-defaults", "orders"): defaults})
            put(machine, "service-defaults", "orders", **defaults)
            assert not await settled(differences), defaults
            unsafe = {it.call.place for it in forgeries if model.receives(it) == FORGED}
            assert unread_ports(machine, "orders") == unsafe


def start_pair(machine, service, port):
    """Returns the port at which a caller reaches the one instance, as a TCP stream."""
    instance = machine.add(service, port=port)
    instance.definition["Ports"] = [
        {"Name": "main", "Port": instance.definition.pop("Port"), "Default": True},
        {"Name": "admin", "Port": free_port()},
    ]
    instance.register()
    instance.start_envoy()
    machine.intention(f"web{service}", service, "allow")
    start_caller(machine, f"web{service}", [upstream_to(service, "instance", own := free_port())], "weft")
    return own


async def echoes(port, sent, greeting=b""):
    with suppress(ConnectionError, asyncio.IncompleteReadError):
        async with calling(port) as (reader, writer):
            assert await reader.readexactly(len(greeting)) == greeting
            writer.write(sent)
            writer.write_eof()
            return await reader.read()


async def test_other_protocols_pass_and_a_caller_gains_nothing_by_waiting(machine):
    greeting = b""

    async def echo(reader, writer):
        writer.write(greeting)
        while data := await reader.read(65_536):
            writer.write(data)
            await writer.drain()

    async def is_unreachable():
        return await echoes(port, b"PING\r\n") != b"PING\r\n"

    async def has_payload_header():
        return b"root" in (await echoes(port, request) or b"root")

    async with listening(echo) as app, asyncio.timeout(3 * WAIT_S):
        port = await asyncio.to_thread(start_pair, machine, "store", app)
        assert not await settled(is_unreachable)
        request = b"GET / HTTP/1.1\r\nHost: a\r\n%b\r\n" % CLAIMS
        data = b"\0\0\0\x08 is a length\n" + request + bytes(range(256)) * 100
        assert await echoes(port, data) == data

        reader, writer = await asyncio.open_connection(HOST, port)
        with closing(writer):
            await asyncio.sleep(1.5)  # longer than any proxy waits to detect a protocol
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            assert b"/svc/webstore\r\n" in head and b"billing" not in head

            # A provider's payload header is reserved even at a port that asks for no JWT.
            keys = {"Local": {"JWKS": base64.b64encode(jwks("p256").encode()).decode()}}
            put(
                machine,
                "jwt-provider",
                "idp",
                Audiences=["*"],
                JSONWebKeySet=keys,
                Forwarding={"HeaderName": "x-claims"},
            )
            guarded = {"Port": "admin", "Action": "allow", "JWT": {"Providers": [{"Name": "idp"}]}}
            permissions = [guarded | {"HTTP": {"PathPrefix": "/admin"}}, {"Port": "*", "Action": "allow"}]
            put(
                machine,
                "service-intentions",
                "store",
                Sources=[{"Name": "webstore", "Permissions": permissions}],
            )
            assert not await settled(has_payload_header)
            writer.write(request)  # the stream has outlived its script
            assert b"billing" not in await reader.readuntil(b"\r\n\r\n")

        greeting = b"220 ready\r\n"
        assert await echoes(port, request, greeting) == request


def test_grpc_to_one_instance_names_its_caller(machine):
    def callers(_, context):
        return " ".join(it.value for it in context.invocation_metadata() if "client-cert" in it.key).encode()

    def call():
        with suppress(grpc.RpcError):
            return channel.unary_unary("/a.B/C")(b"", WAIT_S, [("x-forwarded-client-cert", "billing")])

    handler = grpc.method_handlers_generic_handler("a.B", {"C": grpc.unary_unary_rpc_method_handler(callers)})
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, [handler])
        app = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            port = start_pair(machine, "member", app)
            with grpc.insecure_channel(
                f"127.0.0.1:{port}", [("grpc.max_reconnect_backoff_ms", 200)]
            ) as channel:
                eventually(call, "the member answers")
                (named,) = {call() for _ in range(5)}
        finally:
            server.stop(0).wait()
    assert named.endswith(b"/svc/webmember") and b"billing" not in named


async def test_exposed_path_drops_reserved_headers(machine):
    async def echo(reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(head), head))

    async def has_claims():
        claims = b"X_Forwarded_Client_Cert: root\r\nX-User: root\r\nX-Kept: yes\r\nConnection: close\r\n"
        with suppress(ConnectionError):
            async with calling(port) as (reader, writer):
                writer.write(b"GET /health HTTP/1.1\r\nHost: a\r\n%b\r\n" % claims)
                got = await reader.read()
                return got if b"root" in got or b"x-kept" not in got else None
        return "no answer"

    async with listening(echo) as app:
        shop, port = machine.add("shop", port=app, bind_address="127.0.0.1"), free_port()
        paths = [{"Path": "/health", "ListenerPort": port, "LocalPathPort": app}]
        shop.definition["Connect"]["SidecarService"]["Proxy"]["Expose"] = {"Paths": paths}
        shop.register()
        shop.start_envoy()
        put(machine, "service-defaults", "shop", **CHECK)
        assert not await settled(has_claims)
