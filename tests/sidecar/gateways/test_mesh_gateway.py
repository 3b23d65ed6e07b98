"""A mesh gateway between plain sockets: it reads a ClientHello and nothing else."""

import asyncio
import contextlib
import random
import ssl
from dataclasses import replace

import pytest

from sidecar.gateways import relay, sni_router
from sidecar.gateways.mesh import MeshEngine
from sidecar.policy.compile import compile_snapshot
from sidecar.telemetry.stats import Telemetry
from tests.support.data_plane import resources
from tests.support.data_plane.proxy_engines import EngineMesh
from tests.support.processes import free_port
from tests.support.waiting import unchanged, until
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.peers import cluster_sni, instance_sni, target_sni, tunnel_name

HOST = "127.0.0.1"
OURS = instance_sni(resources.TRUST_DOMAIN, "dc1/vm/orders")
THEIRS = instance_sni("west.weft", "dc1/vm/orders")
ANY = target_sni(resources.TRUST_DOMAIN, "orders.default.default.dc1")
TUNNEL = tunnel_name("192.0.2.1:8444")
CONNECT = f"CONNECT {TUNNEL}:443 HTTP/1.0\r\nHost: {TUNNEL}:443\r\n\r\n".encode()


def hop(port, healthy=True, **more):
    return pb.GatewayAddress(address=HOST, port=port, healthy=healthy, **more)


def hello(name):
    out = ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), out, server_hostname=name).do_handshake()
    return out.read()


async def echo(reader, writer):
    while data := await reader.read(65536):
        writer.write(data)
        await writer.drain()


async def silent(reader, writer):
    await reader.read()


async def closes(reader, writer):
    await reader.read(1)


async def knows_no_route(reader, writer):
    await reader.read(65536)
    writer.write(relay.UNRECOGNIZED_NAME)


class Rig:
    def __init__(self, stack):
        self.stack = stack
        self.inside, self.outside = free_port(), free_port()

    def snapshot(self, routes=None, hops=None, most=0, peer="west.weft", tunnel=0, choices=(), shared=False):
        """`routes` None: nothing is exported. `hops` None: no peer. Only the first hop is healthy."""
        found = resources.all_resources() | resources.by_name(resources.proxy(self.inside))
        found["proxy"].proxy.public_address = HOST
        found["proxy"].proxy.max_inbound_connections = most
        said = pb.MeshGateway(outside_address=HOST, outside_port=self.outside)
        if hops is not None:
            theirs = [hop(it, healthy=it == hops[0], is_shared=shared) for it in hops]
            said.peers.add(name="west", sni_suffix=cluster_sni(peer), gateways=theirs)
        if tunnel:
            said.tunnels.add(sni=TUNNEL, hops=[hop(tunnel)])
        found |= resources.by_name(pb.Resource(name="mesh-gateway", mesh_gateway=said))
        if routes is not None:
            ours = [{"sni": sni, "address": HOST, "port": port} for sni, port in routes.items()]
            made = pb.SniRoutes(routes=ours, targets=[pb.SniChoice(sni=ANY, hops=map(hop, choices))])
            found |= resources.by_name(pb.Resource(name="sni-routes/orders", sni_routes=made))
        return compile_snapshot(found, 1)

    async def start(self, **settings):
        mesh = EngineMesh()
        parts = {
            "tls": mesh.tls("web"),
            "telemetry": Telemetry(),
            "clock": mesh.clock,
            "rng": random.Random(1),
        }
        engine = MeshEngine(snapshot=self.snapshot(**settings), **parts)
        self.stack.push_async_callback(engine.close)
        await engine.start()
        return engine

    async def serve(self, behave=echo):
        tasks = []

        async def each(reader, writer):
            tasks.append(asyncio.current_task())
            with contextlib.suppress(OSError), contextlib.closing(writer):
                await behave(reader, writer)

        server = await asyncio.start_server(each, HOST, 0)
        self.stack.push_async_callback(lambda: asyncio.gather(*tasks))
        self.stack.callback(server.close)
        return server.sockets[0].getsockname()[1]

    async def dial(self, port, data=b""):
        reader, writer = await asyncio.open_connection(HOST, port)
        self.stack.callback(writer.close)
        writer.write(data)
        return reader, writer

    async def through(self, port, name):
        said = hello(name)
        reader, writer = await self.dial(port, said)
        assert await reader.readexactly(len(said)) == said
        return reader, writer

    async def refusal(self, port, data):
        return await rest((await self.dial(port, data))[0])


async def rest(reader):
    with contextlib.suppress(ConnectionResetError):
        return await asyncio.wait_for(reader.read(), 10)
    return b""


@pytest.fixture
async def rig():
    async with contextlib.AsyncExitStack() as stack:
        yield Rig(stack)


@pytest.mark.invariant("exports")
async def test_each_listener_accepts_only_its_own_sni_names(rig):
    port = await rig.serve()
    await rig.start(routes={OURS: port}, hops=[port])
    await rig.through(rig.outside, OURS)
    await rig.through(rig.inside, THEIRS)
    hidden, stranger = instance_sni(resources.TRUST_DOMAIN, "dc1/vm/db"), instance_sni("north.weft", "a/b/c")
    for listener, wrong in ((rig.outside, THEIRS), (rig.inside, OURS)):
        for name in (wrong, hidden, stranger, None):
            assert await rig.refusal(listener, hello(name)) == relay.UNRECOGNIZED_NAME
        assert await rig.refusal(listener, b"GET / HTTP/1.1\r\n\r\n") == b""


async def test_connect_tunnel_waits_for_its_route_and_carries_only_tls(rig):
    port, engine = await rig.serve(), await rig.start()
    reader, writer = await rig.dial(rig.inside, CONNECT)
    await until(lambda: any(it.hello for it in engine.inside.relays), "the gateway reads the CONNECT")
    engine.swap_snapshot(rig.snapshot(tunnel=port))
    assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
    writer.write(said := hello("server.dc1.weft"))
    assert await reader.readexactly(len(said)) == said
    reader, writer = await rig.dial(rig.inside, CONNECT)
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"GET / HTTP/1.0\r\n\r\n")
    assert await rest(reader) == b""


@pytest.mark.invariant("exports")
async def test_connect_is_rejected_on_external_listener_or_for_unknown_address(rig):
    port = await rig.serve()
    await rig.start(tunnel=port)
    assert await rig.refusal(rig.outside, CONNECT) == b""
    assert await rig.refusal(rig.inside, f"CONNECT {HOST}:{port} HTTP/1.1\r\n\r\n".encode()) == b""
    assert await rig.refusal(rig.inside, b"C" * 2000) == b""
    assert await rig.refusal(rig.inside, hello(TUNNEL)) == relay.UNRECOGNIZED_NAME


async def test_target_instances_are_picked_round_robin(rig):
    served = []

    async def counted(reader, writer):
        served.append(writer.get_extra_info("sockname")[1])
        await echo(reader, writer)

    ports = [await rig.serve(counted) for _ in range(3)]
    await rig.start(routes={}, choices=ports)
    for _ in range(6):
        await rig.through(rig.outside, ANY)
    assert sorted(served) == sorted(ports * 2)


async def test_load_balancer_address_is_retried_after_close(rig):
    replicas = iter((closes, closes, echo, knows_no_route, echo))
    await rig.start(hops=[await rig.serve(lambda *ends: next(replicas)(*ends))], shared=True)
    await rig.through(rig.inside, THEIRS)
    assert await rig.refusal(rig.inside, hello(THEIRS)) == relay.UNRECOGNIZED_NAME, "but not after an answer"


async def test_load_balancer_address_is_retried_after_timeout(rig):
    replicas = iter((silent,) * 5)
    await rig.start(hops=[await rig.serve(lambda *ends: next(replicas, echo)(*ends))], shared=True)
    await rig.through(rig.inside, THEIRS)


async def test_duplicate_client_hello_gets_alert_and_first_connection_survives(rig):
    await rig.start(routes={OURS: await rig.serve()})
    reader, writer = await rig.dial(rig.outside, said := hello(OURS))
    await reader.readexactly(len(said))
    assert await rig.refusal(rig.outside, said) == relay.INTERNAL_ERROR
    writer.write(b"x")
    assert await reader.read(1) == b"x"


async def test_a_route_that_could_loop_is_refused(rig):
    snapshot = rig.snapshot(routes={THEIRS: 1})
    assert not snapshot.role.ours and "does not belong to our own cluster" in snapshot.problems[0]
    snapshot = rig.snapshot(hops=[], peer=resources.TRUST_DOMAIN)
    assert not snapshot.role.peers and "our own cluster as a peer" in snapshot.problems[0]


async def test_peer_address_pointing_at_own_internal_listener_does_not_loop(rig):
    engine = await rig.start(hops=[rig.inside], most=50)
    assert await rig.refusal(rig.inside, hello(THEIRS)) == b""
    assert engine.inside.counted.refused == {"loop": 1, "unreachable": 1}


async def test_fragmented_client_hello_is_accepted_until_timeout(rig):
    engine = await rig.start(routes={OURS: await rig.serve()})
    said = hello(OURS)
    reader, writer = await rig.dial(rig.outside, said[:3])
    await until(lambda: any(it.hello for it in engine.outside.relays), "the first piece is read")
    writer.write(said[3:])
    assert await reader.readexactly(len(said)) == said
    assert await rig.refusal(rig.outside, said[:-1]) == b""
    assert engine.outside.counted.refused == {"hello_timeout": 1}


async def test_connections_are_limited_and_those_without_hello_are_evicted(rig, monkeypatch):
    monkeypatch.setattr(sni_router, "UNNAMED_MAX", 1)
    port = await rig.serve()
    engine = await rig.start(routes={OURS: port}, hops=[port], most=2)
    for _ in range(3):
        await rig.dial(rig.outside)
    await rig.through(rig.outside, OURS)
    await rig.through(rig.outside, OURS)
    assert await rig.refusal(rig.outside, hello(OURS)) == b""
    assert engine.outside.counted.refused == {"too_many": 4}
    await rig.through(rig.inside, THEIRS)


@pytest.mark.parametrize("behave", [None, silent, closes, knows_no_route])
async def test_connection_fails_over_to_another_replica(rig, behave):
    await rig.start(hops=[await rig.serve(behave) if behave else free_port(), await rig.serve()])
    await rig.through(rig.inside, THEIRS)


async def test_only_destination_gateway_sends_alert_for_unreachable_instance(rig):
    await rig.start(routes={OURS: free_port()}, hops=[await rig.serve(silent)])
    assert await rig.refusal(rig.outside, hello(OURS)) == relay.INTERNAL_ERROR
    assert await rig.refusal(rig.inside, hello(THEIRS)) == b""


async def test_connections_survive_instance_removal_but_close_on_export_or_peering_removal(rig):
    port = await rig.serve()
    engine = await rig.start(routes={OURS: port}, hops=[port])
    both = [await rig.through(rig.outside, OURS), await rig.through(rig.inside, THEIRS)]
    engine.swap_snapshot(rig.snapshot(routes={}, hops=[]))
    for reader, writer in both:
        writer.write(b"x")
        assert await reader.read(1) == b"x"
    engine.swap_snapshot(rig.snapshot())
    assert [await rest(reader) for reader, _ in both] == [b"", b""]
    await until(lambda: not engine.inside.relays and not engine.outside.relays, "both are forgotten")


async def test_slow_reader_causes_backpressure_without_data_loss(rig):
    engine = await rig.start(routes={OURS: await rig.serve()})
    reader, writer = await rig.through(rig.outside, OURS)
    (carrier,) = engine.outside.relays
    data = random.Random(1).randbytes(1 << 20) * 48
    writer.write(data)

    async def held():
        return carrier.transport.get_write_buffer_size() + carrier.other.get_write_buffer_size()

    await until(unchanged(held), "the sender is held back")
    assert await held() < 1 << 20
    is_whole = await reader.readexactly(len(data)) == data
    assert is_whole


async def test_a_drain_waits_for_open_connections(rig):
    engine = await rig.start(routes={OURS: await rig.serve()})
    reader, writer = await rig.through(rig.outside, OURS)
    draining = asyncio.create_task(engine.drain(60))
    await until(lambda: not engine.bound_listeners(), "the listeners are closed")
    writer.write(b"x")
    assert await reader.read(1) == b"x"
    writer.close()
    await asyncio.wait_for(draining, 10)


async def test_the_last_replica_takes_connections_while_it_drains(rig):
    routes = {OURS: await rig.serve()}
    engine = await rig.start(routes=routes)
    _, first = await rig.through(rig.outside, OURS)
    engine.swap_snapshot(replace(rig.snapshot(routes=routes), draining=True))
    draining = asyncio.create_task(engine.drain(60))
    await asyncio.sleep(0)
    _, second = await rig.through(rig.outside, OURS)
    first.close()
    second.close()
    await asyncio.wait_for(draining, 10)
    assert not engine.bound_listeners()
