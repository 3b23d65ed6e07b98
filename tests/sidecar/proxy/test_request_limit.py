"""MaxInboundRequests on the wire. The caller knows no QUEUE frames, like Envoy or an older sidecar."""

import asyncio
from dataclasses import replace

import pytest

from sidecar.config.snapshot import Address, Protocol
from sidecar.h2 import frames
from sidecar.h2.abuse import EMPTY_MAX
from sidecar.h2.errors import ErrorCode
from sidecar.policy.timeouts import parse_timeout
from tests.support.data_plane.proxy_engines import inbound_port
from tests.support.protocols.listener import HOST
from tests.support.protocols.wire import GRPC, dial, frame

OK = [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", "0")]


@pytest.fixture
async def full(virtual_clock, mesh, app):
    """The wires of the caller and of the application, whose only slot is held by stream 1."""
    snapshot = mesh.snapshot("orders", app=Address(HOST, app.port))
    inbound = replace(snapshot.inbound, app_protocol=Protocol.GRPC, requests_max=1)
    engine = await mesh.engine(replace(snapshot, inbound=inbound))
    caller = await dial(inbound_port(engine), ssl=mesh.tls("web").client)
    caller.headers(1, end=True)
    served = await app.wire()
    await served.asked()
    yield caller, served
    caller.close()


async def test_application_gets_the_time_that_is_left_after_the_wait(full):
    caller, app = full
    caller.headers(3, [*GRPC, ("grpc-timeout", "2S")], end=True)
    await asyncio.sleep(0.5)
    app.headers(1, OK, end=True)
    _, sid = await app.asked(2)
    assert parse_timeout(app.heard(sid).blocks[0]["grpc-timeout"].encode()) == pytest.approx(1.5, abs=0.05)
    assert not any(kind == frames.QUEUE and stream for kind, _, stream, _ in caller.frames)


async def test_call_whose_deadline_passes_in_the_queue_never_reaches_the_application(full):
    caller, app = full
    for sid in 3, 5, 7:
        caller.headers(sid, [*GRPC, ("grpc-timeout", "200m")], end=True)
    await asyncio.sleep(0.5)
    app.headers(1, OK, end=True)
    assert [(await caller.over(it)).blocks[0]["grpc-status"] for it in (3, 5, 7)] == ["4"] * 3
    assert app.requests() == [1]


async def test_shed_call_is_unavailable_and_names_its_reason(full):
    caller, _ = full
    caller.headers(3, end=True)
    (reply,) = (await caller.over(3)).blocks
    assert (reply["grpc-status"], reply["x-weft-reason"]) == ("14", "overloaded")


async def test_grpc_health_check_needs_no_slot(full):
    caller, app = full
    check = [(name, "/grpc.health.v1.Health/Check" if name == ":path" else it) for name, it in GRPC]
    caller.headers(3, check, end=True)
    assert await app.asked(2) == [1, 3]


async def test_cancelled_call_frees_its_slot_and_the_application_learns_of_it(full):
    caller, app = full
    caller.headers(3, end=True)
    caller.reset(1)
    assert await app.asked(2) == [1, 3] and app.heard(1).reset == ErrorCode.CANCEL


async def test_flood_of_queue_frames_ends_the_connection(full):
    caller, _ = full
    caller.send(frame(frames.QUEUE) * EMPTY_MAX * 4)
    await caller.goaway(ErrorCode.ENHANCE_YOUR_CALM)
