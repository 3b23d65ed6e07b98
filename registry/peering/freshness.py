"""Computes how outdated our imports can be at most. Sans-IO.

The peer's heartbeat echoes our newest ping, so the peer sent it after that ping. It also reports the age of
the peer's oldest pending change. Together these give a bound that no network delay can falsify. All times are
seconds on our own monotonic clock, since the clusters' clocks differ.
"""

from collections import deque

from weft.pb.peering.v1.peering_pb2 import Heartbeat

_US = 1_000_000
_SAMPLES = 10  # how many round-trip times to keep; their minimum estimates the delay without queueing
_SAMPLES_MIN = 3  # samples needed for an estimate, since the initial sync delays the first ones
_ROUND_TRIP_STEP_MS = 5


class Freshness:
    def __init__(self, now: float) -> None:
        self.echo_received_at = now  # when the peer last echoed a new ping of ours
        self.echoed_at = now  # when we sent the last ping that the peer echoed
        self.fresh_at: float | None = None  # we have applied all of the peer's changes up to this time
        self.waiting = 0  # changes that are pending at the peer
        self._started_at = now
        self._echo_us = 0
        self._ping = (0, now)  # the peer's newest ping, and its arrival time
        self._round_trips: deque[float] = deque(maxlen=_SAMPLES)

    def build_heartbeat(self, now: float, lag_s: float | None, waiting: int) -> Heartbeat:
        return Heartbeat(
            ping_us=self._timestamp_us(now),
            echo_us=self._ping[0],
            held_us=int((now - self._ping[1]) * _US),
            lag_us=None if lag_s is None else int(lag_s * _US),
            waiting=waiting,
        )

    def on_heartbeat(self, beat: Heartbeat, now: float) -> None:
        self._ping = (beat.ping_us, now)
        self.waiting = beat.waiting
        if not 0 < beat.echo_us <= self._timestamp_us(now):
            return
        sent_at = self._started_at + (beat.echo_us - 1) / _US
        if beat.echo_us > self._echo_us:
            self._echo_us = beat.echo_us
            self.echo_received_at = now
            self.echoed_at = sent_at
        made_at = min(now, sent_at + beat.held_us / _US)
        self._round_trips.append(now - made_at)
        if beat.HasField("lag_us"):
            self.fresh_at = max(self.fresh_at or self._started_at, made_at - beat.lag_us / _US)

    @property
    def round_trip_ms(self) -> float:
        return min(self._round_trips, default=0.0) * 1000

    def coarse_round_trip_ms(self, stored_ms: int) -> int:
        """Returns the round-trip time to store: `stored_ms`, unless the measurement is far from it.
        Each change of the stored value recompiles the sidecars' configuration."""
        is_near = abs(self.round_trip_ms - stored_ms) < max(_ROUND_TRIP_STEP_MS, stored_ms / 4)
        return stored_ms if is_near or len(self._round_trips) < _SAMPLES_MIN else round(self.round_trip_ms)

    def _timestamp_us(self, now: float) -> int:
        return int((now - self._started_at) * _US) + 1
