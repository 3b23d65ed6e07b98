"""Whose turn it is: a flood is walked in between what others ask, and who is throttled gets little time."""

from typing import Any

import pytest

from sidecar.h2 import abuse
from sidecar.h2.abuse import DRIBBLE_BYTES
from sidecar.h2.connection import TURN_BYTES, TURN_FIRST, TURN_MAX, TURN_MIN, TURNS_AT_END_MAX, Connection
from sidecar.h2.control import tick
from sidecar.h2.decoder import Decoder
from sidecar.h2.encoder import Encoder
from sidecar.h2.flow import JOIN_BYTES, park_frame, resume_blocked, send_parked
from sidecar.h2.outbox import PAUSE_FACTOR, PAUSE_MAX_S, Outbox
from sidecar.h2.stream import CLOSED_STREAM, Stream
from tests.support.data_plane.proxy_engines import Plain
from tests.support.protocols.wire import DATA, HEAD_OK, frame, settings, u32
from tests.support.waiting import until


def test_fewer_frames_are_parsed_per_loop_iteration_when_frames_are_slow() -> None:
    """What makes us work for each frame gets as much time as others do, not as many frames."""
    now, turn_s = 0.0, Connected.turn_s
    conn = Connected(Outbox(lambda: now, lambda later: None), Decoder(requests=True), Encoder())
    for seconds_a_frame, frames in ((turn_s, TURN_MIN), (turn_s / 10.5, 10), (turn_s / 1e6, TURN_MAX)):
        now = conn.outbox.now + seconds_a_frame * conn.turn_frames
        conn.wait_for_turn(conn.turn_frames)
        assert conn.turn_frames == frames
        conn.is_yielding, conn.outbox.now = False, now


@pytest.mark.parametrize("client", [False, True])
def test_backlog_at_eof_is_parsed_fully_only_on_upstream_connections(client: bool) -> None:
    role = Called if client else Connected
    conn = role(Outbox(lambda: 0.0, lambda later: None), Decoder(requests=not client), Encoder())
    conn.preface_received = True
    conn.is_yielding, conn.unparsed = True, frame(8, 0, 0, u32(1)) * 10_000
    before = conn.window
    conn.parse_remaining()
    most = (TURNS_AT_END_MAX + 1) * TURN_MAX
    assert conn.window - before == 10_000 if client else 0 < conn.window - before <= most


class Connected(Connection):
    is_client = False


class Called(Connection):
    is_client = True


@pytest.mark.parametrize(("streams", "waits"), [(1, False), (2, True)])
def test_only_single_stream_connection_flushes_immediately(streams: int, waits: bool) -> None:
    later = []
    conn = Connected(Outbox(lambda: 0.0, later.append), Decoder(requests=True), Encoder())
    conn.streams = {sid: Stream(conn, sid, 0) for sid in (1, 3)[:streams]}
    conn.send(frame(DATA, 0, 1, b"x"))
    conn.flush_single_stream()
    assert (bool(later), bool(conn.out)) == (waits, waits)


def test_newly_blocked_stream_is_served_before_long_blocked_ones() -> None:
    """RFC 9113 section 5.2: a short answer does not wait for a frame of each of a thousand downloads."""
    conn = Connected(Outbox(lambda: 0.0, lambda later: None), Decoder(requests=True), Encoder())

    def waits(sid: int, pieces: int) -> None:
        stream = Stream(conn, sid, 65_535)
        stream.peer = CLOSED_STREAM
        for _ in range(pieces):
            park_frame(stream, DATA, b"x" * JOIN_BYTES, 0)
        send_parked(stream)

    def served(frames: int) -> list[int]:
        conn.out.clear()
        conn.window = frames * JOIN_BYTES
        resume_blocked(conn)
        return [int.from_bytes(written[5:9], "big") for written in conn.out[::2]]

    conn.window = 0
    waits(1, 5)
    waits(3, 5)
    assert served(4) == [1, 3, 1, 3]
    waits(5, 1)
    assert served(2) == [5, 1]
    assert served(3) == [3, 1, 3]
    assert served(9) == [1, 3] and not conn.newly_blocked and not conn.blocked


async def test_flood_of_small_frames_is_parsed_in_batches(plain: Plain) -> None:
    """A read of 256 KiB holds 20,000 frames: the others are served in between, and nothing is lost by it."""
    await plain.opened()
    conn = plain.conn
    before = conn.window
    conn.data_received(frame(8, 0, 0, u32(1)) * 1000)
    assert conn.is_yielding and conn.window == before + TURN_FIRST
    conn.data_received(frame(8, 0, 0, u32(1)) * 10)  # the transport had some more
    assert conn.window == before + TURN_FIRST
    await until(lambda: not conn.is_yielding, "all had their turn")
    assert conn.window == before + 1010
    conn.data_received(frame(8, 0, 0, u32(1)) * 1000)
    conn.eof_received()
    assert not conn.is_yielding and conn.window == before + 2010


def test_idle_time_before_a_large_read_is_no_part_of_its_turn() -> None:
    now = 0.0
    later = []
    full = frame(0xAA, 0, 0, bytes(16_000)) * (TURN_BYTES // 16_000 + 1)
    conn = Connected(Outbox(lambda: now, later.append), Decoder(requests=True), Encoder())
    conn.preface_received = True
    for _ in range(2):
        now += 2 * conn.turn_s
        conn.data_received(full)
        assert not conn.is_yielding
        later.pop()()


def test_parser_yields_to_event_loop_after_full_buffer_read_or_slow_frames() -> None:
    """After a read that fills its buffer libuv reads again, 32 times, before anybody else has a turn."""
    now = 0.0
    full = frame(0xAA, 0, 0, bytes(16_000)) * (TURN_BYTES // 16_000 + 1)
    conn = Connected(Outbox(lambda: now, lambda later: None), Decoder(requests=True), Encoder())
    conn.preface_received = True
    conn.data_received(full)
    assert not conn.is_yielding
    now = 2 * conn.turn_s
    conn.data_received(full[: len(full) // 2])
    assert not conn.is_yielding, "it was not full: nothing follows"
    conn.unparsed = b""
    conn.data_received(full)
    assert conn.is_yielding
    conn.is_yielding, now = False, 0.0
    conn.outbox.now = now
    conn.turn_limit = TURN_MAX
    conn.yield_if_slow()
    assert conn.turn_limit == TURN_MAX
    now = 2 * conn.turn_s
    conn.yield_if_slow()
    assert conn.turn_limit == 0


async def test_reading_resumes_after_backlog_is_parsed(plain: Plain) -> None:
    caller, app, _ = await plain.opened()
    caller.send(frame(8, 0, 0, u32(1)) * 5000)
    caller.headers(3, end=True)
    await app.asked(2)
    await caller.pinged()
    caller.headers(5, end=True)
    await app.asked(3)


def test_flooding_client_is_throttled_and_later_recovers() -> None:
    later: list[Any] = []
    conn = Connected(Outbox(lambda: 0.0, later.append), Decoder(requests=True), Encoder())
    conn.preface_received = True
    ping = frame(6, 0, 0, b"12345678")
    for number in range(abuse.CALLER.control + 1):
        assert not conn.is_yielding, number
        conn.data_received(ping)
    assert conn.is_yielding, "each read is followed by a rest"
    conn.resume()
    assert not conn.is_yielding, "after which it is read again"
    conn.data_received(ping)
    assert conn.is_yielding
    conn.resume()
    tick(conn)
    conn.data_received(ping)
    assert not conn.is_yielding


@pytest.mark.parametrize(
    "streams, backlog, fills", [(300, b"frames", True), (300, b"", False), (3000, b"frames", False)]
)
def test_reset_flood_is_still_detected_on_throttled_connection(streams, backlog, fills):
    """A busy sidecar reads 300 resets a second, which is less than the allowance."""
    conn = Connected(Outbox(lambda: 0.0, lambda later: None), Decoder(requests=True), Encoder())
    conn.flood_guard.count_reset(abuse.CALLER.resets + 1)
    conn.is_yielding, conn.unparsed = True, backlog
    for _ in range(12):
        conn.last_sid += 2 * streams
        conn.flood_guard.count_reset(300)
        tick(conn)
    assert (conn.flood_guard.resets > abuse.RESETS_MAX) is fills
    assert conn.flood_guard.throttled is fills


def test_throttled_connections_share_one_processing_time_limit() -> None:
    """A flood over a hundred connections gets no more than one over one."""
    now = 0.0
    outbox = Outbox(lambda: now, lambda later: None)
    now = 0.001
    first = outbox.throttle_delay_s()
    assert first == pytest.approx(0.001 * PAUSE_FACTOR)
    assert outbox.throttle_delay_s() == pytest.approx(2 * first)
    for _ in range(1000):
        assert outbox.throttle_delay_s() <= PAUSE_MAX_S


async def test_throttled_client_is_still_served(plain: Plain) -> None:
    caller, app, _ = await plain.opened()
    for _ in range(3):
        caller.send(frame(6, 0, 0, b"12345678") * abuse.CALLER.control)
    await until(lambda: plain.conn.flood_guard.throttled, "it is throttled")
    caller.headers(3, end=True)
    await app.asked(2)
    await caller.pinged()
    assert not caller.goaways


DRIBBLES = abuse.CALLER.dribbles + 1


@pytest.mark.parametrize("octets, throttled", [(1, True), (DRIBBLE_BYTES, False)])
async def test_client_sending_one_byte_frames_is_throttled_but_served(
    plain: Plain, octets: int, throttled: bool
) -> None:
    """CVE-2019-9511: at the next hop these frames stand before everybody else's."""
    caller, app, sid = await plain.opened()
    for _ in range(DRIBBLES):
        caller.data(1, bytes(octets))
    await until(lambda: len(app.heard(sid).data) == octets * DRIBBLES, "all of it arrives")
    assert plain.conn.flood_guard.throttled is throttled
    assert not app.goaways and not caller.goaways
    tick(plain.conn)
    assert not plain.conn.flood_guard.throttled


@pytest.mark.parametrize("waits", [True, False])
async def test_client_granting_one_byte_windows_is_throttled(plain: Plain, waits: bool) -> None:
    """CVE-2019-9511. Small windows count where an answer waits: some clients return each piece at once."""
    caller = await plain.caller()
    caller.credit = False
    caller.send(settings((4, 0 if waits else 65_535)))
    caller.headers(1, end=True)
    app = await plain.app.wire()
    (sid,) = await app.asked()
    app.headers(sid, HEAD_OK)
    app.data(sid, bytes(DRIBBLES))
    caller.send(frame(8, 0, 1, u32(1)) * DRIBBLES)
    await until(lambda: len(caller.heard(1).data) == DRIBBLES, "all of it arrives")
    await caller.pinged()
    assert plain.conn.flood_guard.throttled is waits
    assert not caller.goaways


async def test_app_sending_one_byte_frames_is_not_throttled(plain: Plain) -> None:
    _, app, sid = await plain.opened()
    app.headers(sid, HEAD_OK)
    for _ in range(DRIBBLES):
        app.data(sid, b"x")
    await app.pinged()
    (endpoint,) = plain.engine.app.endpoints.values()
    assert not endpoint.conns[0].flood_guard.throttled
