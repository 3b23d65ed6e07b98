"""A server enforces its limits on a connection. A caller that breaks one must not cost another a call."""

import pytest

from sidecar.config.traffic import Address
from sidecar.h2.settings import MAX_HEADER_LIST_SIZE
from sidecar.proxy import endpoint
from sidecar.proxy.upstream import RESETS_PER_S, RESETS_ROLL
from tests.support.data_plane.proxy_engines import Plain, cuts, inbound_port, outbound_port, pair
from tests.support.data_plane.scripted import Calls, get, grpc, serves, status_of
from tests.support.protocols.wire import App, dial

LIMIT = 2000


@pytest.fixture
async def app():
    running = await App((MAX_HEADER_LIST_SIZE, LIMIT)).start()
    yield running
    running.close()


def padded(fields, size):
    used = sum(len(name) + len(value) + 32 for name, value in (*fields, ("x-pad", "")))
    return (*fields, ("x-pad", "x" * (size - used)))


@pytest.mark.invariant("isolation")
@pytest.mark.parametrize(
    ("fields", "refusal"),
    [(grpc(), "8"), (get("/orders/" + "7" * 500), "431"), ((*grpc(), *[("a", "")] * 40), "8")],
    ids=["grpc", "long path", "many fields"],
)
async def test_only_a_head_above_the_announced_limit_is_refused(plain: Plain, fields, refusal):
    calls = Calls(await plain.caller())
    assert await calls.status(padded(fields, LIMIT + 1)) == refusal  # it has waited for the SETTINGS
    largest = calls.begin(padded(fields, LIMIT))
    assert await calls.status(padded(fields, LIMIT + 1)) == refusal
    server = await plain.app.wire()
    (sid,) = await server.asked()
    serves()(server, sid)
    assert status_of(await calls.wire.over(largest)) == "0"
    assert plain.app.requests() == 1 and plain.engine.outbox.buffered == 0


async def test_trailers_above_the_announced_limit_are_not_sent(plain: Plain):
    caller, server, sid = await plain.opened()
    caller.headers(1, padded((), LIMIT + 1), end=True)
    assert (await caller.over(1)).reset is not None
    assert len((await server.over(sid)).blocks) == 1


async def test_refusal_names_the_limit_and_says_nothing_of_the_instance(app):
    async with pair(app.port) as (web, orders):
        calls = Calls(await dial(outbound_port(web)))
        for _ in range(10):
            heard = await calls.make(padded(grpc(), LIMIT - 100))  # the caller's identity is added
        calls.wire.close()
        assert heard.blocks[-1]["grpc-message"].endswith(f"(the application accepts {LIMIT} bytes)")
        assert cuts(orders) == {"headers_too_large": 10}
        (target,) = web.status()["targets"].values()
        assert target["instances"][0]["state"] == "serving"


@pytest.mark.invariant("isolation")
async def test_connection_that_a_server_ends_carries_only_one_service(mesh, app, monkeypatch):
    monkeypatch.setattr(endpoint, "CALLERS_MAX", 2)
    orders = await mesh.engine(mesh.snapshot("orders", app=Address("127.0.0.1", app.port)))
    callers = []
    for name, connection, count in ("web", 0, 1), ("batch", 1, 1), ("web", 0, 2), ("one-too-many", 0, 3):
        callers.append(await dial(inbound_port(orders), ssl=mesh.tls(name).client))
        Calls(callers[-1]).begin()
        await (await app.wire(connection)).asked(count)
    of_web, of_batch = app.wires
    of_batch.close()
    for sid in of_web.requests():
        serves()(of_web, sid)
    assert [status_of(await it.over(1)) for it in callers] == ["0", "14", "0", "0"]
    for it in callers:
        it.close()


def test_connection_is_replaced_before_netty_counts_200_resets_in_30_seconds():
    assert RESETS_ROLL + 30 * RESETS_PER_S < 200
