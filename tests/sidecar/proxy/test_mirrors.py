"""Mirrors: copies whose answers nobody waits for."""

import asyncio
import dataclasses
from collections.abc import AsyncIterator

import pytest

from sidecar.config.traffic import Mirror
from sidecar.proxy import mirror
from sidecar.proxy.engine import Engine
from sidecar.telemetry.counters import MIRRORED
from tests.support.data_plane.proxy_engines import EngineMesh, all_to, outbound_port, target_id
from tests.support.data_plane.scripted import Calls, Peer, answers, grpc, resets, serves, silent, status_of
from tests.support.protocols.wire import Wire, dial
from tests.support.waiting import until

SHADOW = target_id("orders", "shadow")


class Mirrored:
    """web's engine, orders, and a shadow of it that gets copies."""

    def __init__(self, mesh: EngineMesh) -> None:
        self.mesh = mesh
        self.real = Peer(mesh, serves("real"))
        self.shadow = Peer(mesh, serves("shadow"))
        self.wires: list[Wire] = []

    async def calls(self, ppm: int = 1_000_000, **settings: object) -> Calls:
        await self.real.start()
        await self.shadow.start()
        destination = self.mesh.upstream("orders", [self.real.port], **settings)
        route = all_to(destination.target, mirrors=(Mirror(SHADOW, ppm),))
        upstream = dataclasses.replace(destination.upstream, routes=(route,))
        shadow = self.mesh.target("orders", [self.shadow.port], "shadow")
        self.engine: Engine = await self.mesh.engine(
            self.mesh.snapshot("web", upstreams=[destination._replace(upstream=upstream)], targets=[shadow])
        )
        self.wires.append(await dial(outbound_port(self.engine)))
        return Calls(self.wires[-1])

    def counted(self) -> dict[str, int]:
        """Copies by outcome."""
        found = self.engine.telemetry.all_counts[MIRRORED]
        return {labels[-1]: count.value for labels, count in found.items() if count.value}

    def close(self) -> None:
        for wire in self.wires:
            wire.close()
        for peer in (self.real, self.shadow):
            if peer.port:
                peer.close()


@pytest.fixture
async def mirrored(mesh: EngineMesh) -> AsyncIterator[Mirrored]:
    running = Mirrored(mesh)
    yield running
    running.close()


async def test_mirrored_request_has_body_and_shadow_authority(mirrored: Mirrored) -> None:
    calls = await mirrored.calls()
    assert (await calls.make(grpc(x_request_id=7), b"body")).data == b"real"
    await until(lambda: mirrored.counted() == {"answered": 1}, "the copy is answered")
    head, body = mirrored.shadow.heads[0], mirrored.shadow.seen[0].data
    assert (head[":authority"], head[":path"], head["x-request-id"], body) == (
        "orders-shadow",
        "/s/m",
        "7",
        b"body",
    )
    assert mirrored.real.heads[0][":authority"] == "orders"
    assert mirrored.engine.outbox.buffered == 0 and not mirrored.engine.mirror.in_flight


async def test_mirrored_requests_on_reused_connection_keep_bodies(mirrored: Mirrored) -> None:
    calls = await mirrored.calls()
    sent = [b"first", b"second", b"third"]
    for number, body in enumerate(sent, 1):
        length = ("content-length", str(len(body)))
        assert (await calls.make([*grpc(), length], body)).data == b"real"
        await until(lambda: mirrored.counted() == {"answered": number}, "the copy is answered")  # noqa: B023
    assert [seen.data for seen in mirrored.shadow.seen] == sent
    assert mirrored.engine.outbox.buffered == 0


async def test_configured_percentage_of_requests_is_mirrored(mirrored: Mirrored) -> None:
    calls = await mirrored.calls(ppm=300_000)
    await calls.many(300)
    await until(lambda: not mirrored.engine.mirror.in_flight, "all copies are answered")
    assert 50 <= mirrored.counted()["answered"] <= 130


async def test_mirrored_requests_are_deferred_and_sent_one_per_loop_turn(
    mirrored: Mirrored, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror, "BATCH_DELAY_S", 3600.0)
    calls = await mirrored.calls()
    await calls.many(5)
    copies = mirrored.engine.mirror
    assert copies.in_flight == 5 and not copies.downstream.streams
    assert mirrored.engine.outbox.buffered > 0
    copies._send_next()
    assert len(copies.downstream.streams) == 1
    await until(lambda: mirrored.counted() == {"answered": 5}, "the others follow by themselves")
    assert mirrored.engine.outbox.buffered == 0


async def test_shutdown_discards_pending_mirrored_requests(
    mirrored: Mirrored, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror, "BATCH_DELAY_S", 3600.0)
    calls = await mirrored.calls()
    await calls.many(3)
    await mirrored.engine.close()
    assert mirrored.engine.mirror.in_flight == 0 and mirrored.engine.outbox.buffered == 0
    assert not mirrored.shadow.heads


async def test_mirror_failures_do_not_affect_client(mirrored: Mirrored) -> None:
    """A shadow that fails, hangs, resets or is not there changes nothing for the request."""
    calls = await mirrored.calls()
    for number, behaviour in enumerate((answers(500), resets(2), silent), 1):
        mirrored.shadow.answer = behaviour
        assert [status_of(heard) for heard in await calls.many(5)] == ["0"] * 5
        # Copies go out a little later than their requests.
        await until(lambda: len(mirrored.shadow.heads) == 5 * number, "the shadow has the copies")  # noqa: B023
    await until(lambda: mirrored.counted().get("failed") == 10, "the others have failed")
    assert mirrored.engine.mirror.in_flight == 5
    mirrored.shadow.close()
    assert [status_of(heard) for heard in await calls.many(5)] == ["0"] * 5
    await until(lambda: not mirrored.engine.mirror.in_flight, "nothing is left")
    assert mirrored.counted() == {"failed": 20}
    assert mirrored.engine.outbox.buffered == 0


async def test_mirrored_request_denied_by_sidecar_counts_as_failed(mirrored: Mirrored) -> None:
    calls = await mirrored.calls()
    mirrored.shadow.answer = answers(403)
    await calls.many(2)
    await until(lambda: mirrored.counted() == {"answered": 2}, "the application has answered")
    denial = (":status", "403"), ("x-weft-reason", "denied")
    mirrored.shadow.answer = lambda wire, sid: wire.headers(sid, denial, end=True)
    await calls.many(3)
    await until(lambda: sum(mirrored.counted().values()) == 5, "the sidecar has answered")
    assert mirrored.counted() == {"answered": 2, "failed": 3}


async def test_unanswered_mirrored_requests_time_out(mirrored: Mirrored) -> None:
    mirrored.shadow.answer = silent
    calls = await mirrored.calls()
    await calls.many(5)
    await until(lambda: mirrored.counted() == {"failed": 5}, "their time is over", mirror.TIMEOUT_S + 2)
    assert mirrored.engine.outbox.buffered == 0


async def test_mirrored_requests_over_limit_are_dropped_and_counted(
    mirrored: Mirrored, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror, "IN_FLIGHT_MAX", 3)
    mirrored.shadow.answer = silent
    calls = await mirrored.calls()
    assert {status_of(heard) for heard in await calls.many(10)} == {"0"}
    assert mirrored.counted() == {"dropped": 7}
    mirrored.engine.outbox.buffered_max = 16
    await calls.make(body=bytes(100))
    assert mirrored.counted() == {"dropped": 8}


async def test_request_incomplete_at_response_start_is_not_mirrored(mirrored: Mirrored) -> None:
    calls = await mirrored.calls()
    calls.wire.headers(1, grpc())
    behind = await mirrored.real.wire()
    serves("early")(behind, (await behind.asked())[0])
    assert status_of(await calls.wire.over(1)) == "0"
    assert mirrored.counted() == {"dropped": 1}
    assert mirrored.engine.outbox.buffered == 0


async def test_large_mirror_response_is_discarded_without_buffering(mirrored: Mirrored) -> None:
    def large(wire: Wire, sid: int) -> None:
        wire.headers(sid, ((":status", "200"),))
        for _ in range(3):
            wire.data(sid, bytes(16_000))
        wire.headers(sid, (("grpc-status", "0"),), end=True)

    mirrored.shadow.answer = large
    calls = await mirrored.calls()
    await calls.many(30)
    await until(lambda: mirrored.counted() == {"answered": 30}, "all of it has come")
    assert mirrored.engine.outbox.buffered == 0


@pytest.mark.parametrize("breaker", ["requests_max", "pending_max"])
async def test_request_that_the_circuit_breaker_refuses_is_not_mirrored(mirrored: Mirrored, breaker) -> None:
    calls = await mirrored.calls(**{breaker: 1})
    begun = [calls.wire.headers(sid, grpc(), end=True) or sid for sid in (1, 3, 5)]
    assert [status_of(await calls.wire.over(it)) for it in begun] == ["0", "14", "14"]
    await asyncio.sleep(1)
    assert mirrored.counted() == {"answered": 1}


async def test_error_in_one_copy_does_not_end_the_mirroring(mirrored: Mirrored) -> None:
    calls = await mirrored.calls()
    copies = mirrored.engine.mirror
    copies._timer = asyncio.get_running_loop().call_later(0, list)  # as if it had just fired
    copies._queue.append(None)
    with pytest.raises(AttributeError):
        copies._send_next()
    await calls.make(grpc(), b"body")
    await until(lambda: mirrored.counted() == {"answered": 1}, "the next copy is answered")
