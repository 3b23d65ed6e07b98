"""Callers that ask for much: apart from the others, and what it costs before they have read any of it."""

import asyncio

import pytest

from sidecar.h2.control import tick
from sidecar.h2.settings import INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES
from sidecar.proxy import connector, downstream
from sidecar.proxy.downstream import GROWTH_PER_TURN, INITIAL_PEAK, OVERFLOW_RESETS, SHARED_STREAMS
from sidecar.proxy.overflow import APP_FIRST_WINDOW_BYTES, FIRST_WINDOW_BYTES, UNREAD_BYTES
from tests.support.data_plane.proxy_engines import Plain
from tests.support.protocols.wire import HEAD_OK, SETTINGS, WINDOW_UPDATE, Wire, frame, settings, u32
from tests.support.waiting import until

SMALL_FIRST = (INITIAL_WINDOW_SIZE, APP_FIRST_WINDOW_BYTES)


async def test_streams_over_per_client_share_use_separate_upstream_connection(plain: Plain) -> None:
    """What a caller has beyond its part waits behind itself: others' answers stand behind none of it."""
    caller = await plain.caller()
    for number in range(SHARED_STREAMS + 20):
        caller.headers(2 * number + 1, end=True)
    shared, apart = await plain.app.wire(0), await plain.app.wire(1)
    await until(lambda: plain.app.requests() == SHARED_STREAMS + 20, "all are asked")
    assert sorted((len(shared.requests()), len(apart.requests()))) == [20, SHARED_STREAMS]
    other = await plain.caller()
    other.headers(1, end=True)
    await until(lambda: plain.app.requests() == SHARED_STREAMS + 21, "the other is asked")
    wire = max(plain.app.wires, key=lambda wire: len(wire.requests()))
    assert len(wire.requests()) == SHARED_STREAMS + 1, "with the caller's first"
    (endpoint,) = plain.engine.app.endpoints.values()
    assert len(endpoint.conns) == len(endpoint.overflow.conns) == 1
    caller.close()
    await until(lambda: endpoint.active == 1, "both groups are counted")


async def test_client_with_many_resets_is_temporarily_isolated_on_separate_connection(plain: Plain) -> None:
    caller, app, _ = await plain.opened()
    for number in range(1, OVERFLOW_RESETS + 2):
        caller.headers(2 * number + 1)
        caller.reset(2 * number + 1)
    caller.headers(1001, end=True)
    (endpoint,) = plain.engine.app.endpoints.values()
    await until(lambda: any(it.streams for it in endpoint.overflow.conns), "it is set apart")
    conn = plain.conn
    for _ in range(2):
        tick(conn)
        conn.on_tick()
    caller.headers(1003, end=True)
    before = OVERFLOW_RESETS + 2
    await until(lambda: len(app.requests()) == before + 1, "it is among the others again")


async def test_excess_streams_share_connection_at_max_connections(plain: Plain) -> None:
    """A bound on connections to a destination holds for both groups."""
    plain.engine.app.connector.connections_max = 1
    caller = await plain.caller()
    for number in range(SHARED_STREAMS + 20):
        caller.headers(2 * number + 1, end=True)
    await (await plain.app.wire(0)).asked(SHARED_STREAMS + 20)
    assert len(plain.app.wires) == 1


async def test_queued_requests_are_sent_in_time_slices(plain: Plain, monkeypatch: pytest.MonkeyPatch) -> None:
    """A thousand large heads that waited for a connection are not written in one turn of the loop."""
    monkeypatch.setattr(connector, "DISPATCH_S", -1.0)  # not even one fits
    caller = await plain.caller()
    caller.headers(1, end=True)
    (endpoint,) = plain.engine.app.endpoints.values()
    await until(lambda: endpoint.dispatch_scheduled, "it waits for the next turn")
    assert plain.app.requests() == 0
    monkeypatch.undo()
    await until(lambda: plain.app.requests() == 1, "it is sent")


async def opened_apart(plain: Plain, caller: Wire) -> tuple[Wire, int, int]:
    """The last of a caller's streams: the connection to the application, the id there and at the caller."""
    for number in range(SHARED_STREAMS + 1):
        caller.headers(2 * number + 1, end=True)
    wires = [await plain.app.wire(number) for number in range(2)]
    await until(lambda: plain.app.requests() == SHARED_STREAMS + 1, "all are asked")
    apart = min(wires, key=lambda wire: len(wire.requests()))
    (sid,) = apart.requests()
    apart.headers(sid, HEAD_OK)
    found = await until(
        lambda: [own for own, heard in caller.streams.items() if own and heard.blocks], "the head arrives"
    )
    return apart, sid, found[0]


def granted(wire: Wire, sid: int) -> list[int]:
    return [
        int.from_bytes(it, "big") for kind, _, on, it in wire.frames if (kind, on) == (WINDOW_UPDATE, sid)
    ]


async def test_stream_on_overflow_connection_gets_full_window_once_client_reads(plain: Plain) -> None:
    caller = await plain.caller()
    apart, sid, own = await opened_apart(plain, caller)
    first = next(payload for kind, _, _, payload in apart.frames if kind == SETTINGS)
    assert settings(SMALL_FIRST)[9:] in first
    apart.data(sid, bytes(APP_FIRST_WINDOW_BYTES))
    await until(lambda: len(caller.heard(own).data) == APP_FIRST_WINDOW_BYTES, "it is read")
    (more,) = await until(lambda: granted(apart, sid), "more is granted")
    assert STREAM_WINDOW_BYTES // 2 < more < STREAM_WINDOW_BYTES
    for _ in range(more // 10_000):
        apart.data(sid, bytes(10_000))
    apart.data(sid, bytes(more % 10_000))
    await until(lambda: len(caller.heard(own).data) == APP_FIRST_WINDOW_BYTES + more, "all of it is taken")
    assert not caller.goaways and caller.heard(own).reset is None


async def test_stream_on_overflow_connection_gets_no_window_update_until_client_reads(plain: Plain) -> None:
    """What sidecars before us let through without anybody reading it gets no more either."""
    caller = await plain.caller()
    caller.send(settings((INITIAL_WINDOW_SIZE, FIRST_WINDOW_BYTES)))
    caller.credit = False
    apart, sid, own = await opened_apart(plain, caller)
    apart.data(sid, bytes(APP_FIRST_WINDOW_BYTES))
    await until(lambda: len(caller.heard(own).data) == FIRST_WINDOW_BYTES, "its window is full")
    await apart.pinged()
    assert granted(apart, sid) == []
    assert plain.engine.outbox.buffered == APP_FIRST_WINDOW_BYTES - FIRST_WINDOW_BYTES
    caller.send(frame(WINDOW_UPDATE, 0, own, u32(UNREAD_BYTES)))
    await until(lambda: granted(apart, sid), "it reads, and more is granted")


async def test_new_streams_are_throttled_above_clients_previous_peak_concurrency(
    plain: Plain, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(downstream, "SLOW_S", 3600.0)
    caller = await plain.caller()
    block = caller.block([(":method", "GET"), (":scheme", "http"), (":authority", "a"), (":path", "/")])
    caller.send(b"".join(frame(1, 5, 2 * number + 1, block) for number in range(INITIAL_PEAK + 20)))
    open_now = INITIAL_PEAK
    for _ in range(3):
        open_now += GROWTH_PER_TURN
        await until(lambda: plain.app.requests() == open_now, "some more are asked")  # noqa: B023
        conn = plain.conn
        assert conn.is_yielding and len(conn.streams) == open_now
        conn.resume()
    other = await plain.caller()
    other.headers(1, end=True)
    await until(lambda: plain.app.requests() == open_now + GROWTH_PER_TURN + 1, "another is served meanwhile")
    conn.abort()  # it would rest on


async def test_stream_count_up_to_previous_peak_is_not_throttled(plain: Plain) -> None:
    caller = await plain.caller()
    count = INITIAL_PEAK + 40
    for number in range(count):
        caller.headers(2 * number + 1, end=True)
    await until(lambda: plain.app.requests() == count, "all are asked")
    conn = plain.conn
    assert conn.peak_streams == count
    for number in range(count):
        caller.reset(2 * number + 1)
    await caller.pinged()
    conn.flood_guard.resets = 0
    for number in range(count, 2 * count):
        caller.headers(2 * number + 1, end=True)
    await until(lambda: plain.app.requests() == 2 * count, "all are asked")
    assert conn.peak_streams == count


async def test_disconnected_clients_streams_are_reset_in_batches(
    plain: Plain, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(downstream, "LOST_PER_TURN", 2)
    left: list[int] = []
    loop = asyncio.get_running_loop()
    call_later = loop.call_later

    def watched(seconds, call, *arguments, **more):
        if getattr(call, "__name__", "") == "_cancel_streams":
            left.append(len(call.__self__.streams))
        return call_later(seconds, call, *arguments, **more)

    monkeypatch.setattr(loop, "call_later", watched)
    caller = await plain.caller()
    for number in range(9):
        caller.headers(2 * number + 1, end=True)
    app = await plain.app.wire(0)
    sids = await app.asked(9)
    caller.close()
    await until(lambda: all(app.heard(sid).reset is not None for sid in sids), "all are ended")
    assert left == [7, 5, 3, 1]
    assert next(iter(plain.engine.app.endpoints.values())).active == 0
