"""Windows grow for streams that drain, within the buffer budget. The clock and the link are simulated."""

import pytest

from sidecar.h2 import probes, windows
from sidecar.h2.connection import Connection
from sidecar.h2.decoder import Decoder
from sidecar.h2.encoder import Encoder
from sidecar.h2.flow import CREDIT_BYTES, return_credit
from sidecar.h2.outbox import Outbox
from sidecar.h2.settings import CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES
from sidecar.h2.stream import CLOSED, Stream
from tests.support.protocols.wire import WINDOW_UPDATE

MB = 1_000_000


class Link(Connection):
    is_client = True

    def __init__(self, round_trip_s=0.05):
        self.time_s = 0.0
        super().__init__(Outbox(lambda: self.time_s, lambda _: None), Decoder(requests=False), Encoder())
        self.is_remote, self.round_trip_s = True, round_trip_s

    def stream(self):
        stream = Stream(self, 1, 0)
        stream.peer = Stream(self, 3, 0)
        return stream

    def carry(self, streams, bytes_per_s, seconds):
        """In each round trip a stream passes on what its window and the rate allow. Returns the last rate."""
        for _ in range(int(seconds / self.round_trip_s)):
            began, sizes = (
                self.time_s,
                [min(it.recv_window, int(bytes_per_s * self.round_trip_s)) for it in streams],
            )
            for stream, size in zip(streams, sizes, strict=True):
                for at in range(0, size, CREDIT_BYTES):
                    self.time_s = began + at / bytes_per_s
                    stream.recv_window -= (piece := min(CREDIT_BYTES, size - at))
                    return_credit(stream, piece)
            self.time_s = began + self.round_trip_s * 1.01
        return sum(sizes) / self.round_trip_s


def window(stream):
    return stream.recv_window + stream.unacked_bytes


@pytest.mark.invariant("backpressure")
@pytest.mark.parametrize("round_trip_s", [0.005, 0.05, 0.3])
def test_fast_readers_window_grows_to_saturate_link(round_trip_s):
    link = Link(round_trip_s)
    stream = link.stream()
    assert link.carry([stream], 25 * MB, 15 * round_trip_s) == pytest.approx(25 * MB)
    assert window(stream) <= 2 * windows.GAIN * 25 * MB * round_trip_s
    assert link.outbox.window_growth == window(stream) - STREAM_WINDOW_BYTES


def test_slow_readers_window_stays_at_or_shrinks_to_initial_size():
    link = Link()
    stream = link.stream()
    link.carry([stream], MB // 10, 20)
    assert window(stream) == STREAM_WINDOW_BYTES
    link.carry([stream], 25 * MB, 1)
    assert window(stream) > MB
    link.carry([stream], MB // 10, 100)
    assert window(stream) == STREAM_WINDOW_BYTES and link.outbox.window_growth == 0


def test_window_does_not_grow_while_data_is_buffered():
    link = Link()
    stream = link.stream()
    stream.peer.parked_bytes = 1
    link.carry([stream], 25 * MB, 2)
    assert window(stream) == STREAM_WINDOW_BYTES


def test_window_does_not_grow_for_local_app():
    link = Link()
    link.is_remote = False
    link.carry([stream := link.stream()], 25 * MB, 2)
    assert window(stream) == STREAM_WINDOW_BYTES


def test_total_window_growth_is_capped_and_released_when_streams_close():
    link = Link()
    link.outbox.buffered_max = 16 * MB
    streams = [link.stream() for _ in range(20)]
    link.carry(streams, 25 * MB, 2)
    assert 8 * MB < link.outbox.window_growth <= 12 * MB
    assert sum(map(window, streams)) <= link.outbox.buffered_max
    for stream in streams:
        stream.state = CLOSED
    windows.release_ended_streams(link.outbox)
    assert (link.outbox.window_growth, link.outbox.growths) == (0, {})


def test_connection_window_grows_under_sustained_throughput():
    link, size = Link(), CONNECTION_WINDOW_BYTES
    for _ in range(6):
        link.unacked_bytes, link.time_s = size, link.time_s + 0.051
        windows.credit_connection(link)
        assert link.out[-1][3] == WINDOW_UPDATE
        size = int.from_bytes(link.out[-1][9:])
    assert size > 16 * CONNECTION_WINDOW_BYTES


def test_rtt_estimate_ignores_queueing_delay_but_follows_real_latency_increase():
    link = Link()
    for took_s, received, expected_s in ((0.5, MB, 0.05), (0.2, 0, 0.2), (0.1, MB, 0.1)):
        probes.send(link)
        link.time_s += took_s
        link.received += received
        probes.on_ack(link)
        assert link.round_trip_s == pytest.approx(expected_s)
