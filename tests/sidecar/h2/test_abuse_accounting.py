"""What sound peers send in masses costs them nothing, and who resets ends nobody else's calls."""

import pytest

from sidecar.h2 import abuse
from sidecar.h2.errors import ErrorCode
from tests.support.data_plane.proxy_engines import Plain
from tests.support.protocols.wire import (
    END_HEADERS,
    END_STREAM,
    GRPC,
    HEAD_OK,
    HEADERS,
    PING,
    RST_STREAM,
    TRAILERS_OK,
    WINDOW_UPDATE,
    Wire,
    frame,
    u32,
)
from tests.support.waiting import until

CALM = ErrorCode.ENHANCE_YOUR_CALM
PROBE = frame(WINDOW_UPDATE, 0, 0, u32(9)) + frame(PING, 0, 0, b"\x02\x04\x10\x10\x09\x0e\x07\x07")
CALLS = 30


@pytest.fixture
def narrow(monkeypatch: pytest.MonkeyPatch, buckets_do_not_leak: None) -> None:
    """Bounds that a few frames reach."""
    for bound in ("RESETS_MAX", "CONTROL_MAX", "EMPTY_MAX"):
        monkeypatch.setattr(abuse, bound, CALLS // 3)
    monkeypatch.setattr(abuse, "RESETS_AFTER_GOAWAY", CALLS // 3)


def pongs(wire: Wire) -> int:
    return sum(kind == PING and flags == 1 for kind, flags, _, _ in wire.frames)


@pytest.mark.usefixtures("narrow")
@pytest.mark.parametrize("by", ["server", "client"])
async def test_one_ping_per_data_frame_is_not_throttled(plain: Plain, by: str) -> None:
    """grpc-go measures the bandwidth: a PING for a DATA frame, once the last one is answered."""
    caller, app, sid = await plain.opened()
    app.headers(sid, HEAD_OK)
    gets, its, gives, their = (app, sid, caller, 1) if by == "server" else (caller, 1, app, sid)
    for number in range(1, CALLS):
        gives.data(their, b"message")
        await until(lambda: gets.heard(its).frames == number, "the message")  # noqa: B023
        gets.send(PROBE)
        await until(lambda: pongs(gets) == number, "the answer to the PING")  # noqa: B023
    conn = plain.conn if by == "client" else next(iter(plain.engine.app.endpoints.values())).conns[0]
    assert (
        not gets.goaways
        and conn.flood_guard.control <= abuse.SETTINGS_COST
        and not conn.flood_guard.throttled
    )


@pytest.mark.usefixtures("narrow")
async def test_pings_without_data_count_as_flood(plain: Plain) -> None:
    """CVE-2019-9512, one at a time: our answers pay for none."""
    caller = await plain.caller()
    for number in range(CALLS):
        caller.send(PROBE)
        await until(lambda: pongs(caller) > number or caller.closed, "an answer")  # noqa: B023
    await caller.goaway(CALM)
    assert pongs(caller) <= abuse.CONTROL_MAX


@pytest.mark.usefixtures("narrow")
async def test_server_resets_of_finished_streams_are_tolerated_below_flood(plain: Plain) -> None:
    """grpc-go's does so where it answers before it has read the end of the request."""
    caller, app, _ = await plain.opened()
    for number in range(1, CALLS):
        sid = 2 * number + 1
        caller.headers(sid, end=True)
        last = (await app.asked(number + 1))[-1]
        app.headers(last, TRAILERS_OK_ALONE, end=True)
        app.reset(last, ErrorCode.NO_ERROR)
        await caller.over(sid)
    await app.pinged()
    assert not app.goaways
    app.send(frame(RST_STREAM, 0, last, u32(0)) * 3 * abuse.EMPTY_MAX)
    await app.goaway(CALM)


TRAILERS_OK_ALONE = [*HEAD_OK, *TRAILERS_OK]


async def late(plain: Plain, caller: Wire, sid: int, after_s: float, allowed: str) -> None:
    """A call that is cancelled so long after it began."""
    caller.headers(sid, [*GRPC, ("grpc-timeout", allowed)])
    conn = plain.conn
    exchange = await until(lambda: conn.streams.get(sid), "the call")
    exchange.started -= after_s  # type: ignore[attr-defined]
    caller.reset(sid)
    await until(lambda: sid not in conn.streams, "it is cancelled")


@pytest.mark.usefixtures("narrow")
async def test_deadline_cancellations_do_not_trip_rapid_reset_limit(plain: Plain) -> None:
    caller, app, sid = await plain.opened()
    for number in range(1, CALLS):
        await late(plain, caller, 2 * number + 1, 0.6, "900m")
    assert not caller.goaways and plain.conn.flood_guard.resets <= CALLS * abuse.LATE_RESET_COST
    app.headers(sid, TRAILERS_OK_ALONE, end=True)
    assert (await caller.over(1)).blocks[0]["grpc-status"] == "0"


@pytest.mark.parametrize("allowed", ["100S", "1n"])
async def test_immediate_reset_counts_toward_rapid_reset_limit_regardless_of_deadline(
    plain: Plain, allowed: str
) -> None:
    """CVE-2023-44487, whatever deadline it claims."""
    caller, _, _ = await plain.opened()
    block = caller.block([*GRPC, ("grpc-timeout", allowed)])
    caller.send(frame(HEADERS, END_HEADERS, 3, block) + frame(RST_STREAM, 0, 3, u32(8)))
    await caller.pinged()
    assert plain.conn.flood_guard.resets == 1


async def test_immediate_reset_counts_toward_rapid_reset_limit_even_if_app_responded(
    plain: Plain, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A flood waits for its turn between a call and its reset, in which the application may answer."""
    caller, app, _ = await plain.opened()
    conn = plain.conn
    later = conn.outbox.call_soon
    monkeypatch.setattr(conn.outbox, "call_soon", lambda call: call == conn.resume or later(call))
    conn.turn_frames = 1
    block = caller.block(GRPC)
    caller.send(frame(HEADERS, END_HEADERS | END_STREAM, 3, block) + frame(RST_STREAM, 0, 3, u32(8)))
    sid = (await app.asked(2))[1]
    app.headers(sid, TRAILERS_OK_ALONE, end=True)
    await until(lambda: 3 not in conn.streams, "it is answered")
    conn.resume()
    assert conn.flood_guard.resets == 1


async def test_reset_of_long_lived_stream_counts_less_toward_rapid_reset_limit(plain: Plain) -> None:
    """Whether or not it says its deadline."""
    caller, _, _ = await plain.opened()
    await late(plain, caller, 3, abuse.LATE_RESET_S, "")
    assert plain.conn.flood_guard.resets == abuse.LATE_RESET_COST


async def test_reset_after_response_headers_counts_less_toward_rapid_reset_limit(plain: Plain) -> None:
    caller, app, sid = await plain.opened()
    app.headers(sid, HEAD_OK)
    await until(lambda: caller.heard(1).blocks, "the head")
    caller.reset(1)
    caller.reset(1)  # it met the end
    await caller.pinged()
    assert plain.conn.flood_guard.resets == 2 * abuse.LATE_RESET_COST


@pytest.mark.usefixtures("narrow")
async def test_excess_resets_send_goaway_but_let_open_streams_finish(plain: Plain) -> None:
    """No new streams are taken; those that are open go on, as they may be others'."""
    caller, app, sid = await plain.opened()
    for number in range(1, abuse.RESETS_MAX + 2):
        caller.headers(2 * number + 1)
        caller.reset(2 * number + 1)
    last = 2 * abuse.RESETS_MAX + 3
    await until(lambda: caller.goaways, "it is told")
    assert caller.goaways == [(last, CALM)]
    assert plain.manager.conn_stats.refused == {"enhance_your_calm": 1}
    caller.headers(last + 2, end=True)
    await caller.pinged()
    assert caller.heard(last + 2).blocks == [] and plain.app.requests() <= abuse.RESETS_MAX + 2
    app.headers(sid, HEAD_OK)
    caller.data(1, b"more", end=True)
    assert (await app.over(sid)).data == b"more"
    app.headers(sid, TRAILERS_OK, end=True)
    assert (await caller.over(1)).blocks[-1]["grpc-status"] == "0"
    await caller.goaway(CALM)


@pytest.mark.usefixtures("narrow")
async def test_reset_flood_after_goaway_closes_connection(plain: Plain) -> None:
    caller, _, _ = await plain.opened()
    for number in range(1, abuse.RESETS_MAX + abuse.RESETS_AFTER_GOAWAY + 2):
        caller.headers(2 * number + 1)
        caller.reset(2 * number + 1)
    await caller.goaway(CALM)
    (first, _), (second, _) = caller.goaways
    assert second <= first, "RFC 9113 section 6.8"


async def test_headers_after_request_end_is_stream_closed_error(plain: Plain) -> None:
    """RFC 9113 section 5.1: an error of the stream while it is half-closed, of the connection once closed."""
    caller, app, sid = await plain.opened()
    caller.data(1, end=True)
    caller.headers(1)  # a whole head: wrong as trailers, too
    assert (await caller.over(1)).reset == ErrorCode.STREAM_CLOSED
    assert (await app.over(sid)).reset == ErrorCode.CANCEL
    caller.headers(3, end=True)
    later = (await app.asked(2))[1]
    app.headers(later, TRAILERS_OK_ALONE, end=True)
    await caller.over(3)
    caller.headers(3)
    await caller.goaway(ErrorCode.STREAM_CLOSED)


async def test_headers_after_response_end_is_stream_closed_error(plain: Plain) -> None:
    caller, app, sid = await plain.opened()
    app.headers(sid, TRAILERS_OK_ALONE, end=True)
    app.headers(sid, HEAD_OK)
    assert (await app.over(sid)).reset == ErrorCode.STREAM_CLOSED
    assert (await caller.over(1)).blocks[0]["grpc-status"] == "0"
    assert not app.goaways
