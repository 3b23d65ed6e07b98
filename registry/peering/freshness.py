"""Sans-IO. Bounds the age of our imports. Times are seconds on our monotonic clock, since clocks differ.

A heartbeat echoes our newest ping, so the peer made it after that ping. It also reports how long the peer's
oldest change has waited. The bound therefore holds however long the heartbeat travelled.
"""

from collections import deque

from weft.pb.peering.v1.peering_pb2 import Heartbeat

_US = 1_000_000
_SAMPLES = 10  # round trips to keep; their minimum estimates the round trip without queueing
_SAMPLES_MIN = 3  # the first samples are delayed by the initial sync
_ROUND_TRIP_STEP_MS = 5


class Freshness:
    """The heartbeat state of one stream."""

    def __init__(self, now: float) -> None:
        self.heard_at = now  # when the last new echo came
        self.echoed_at = now  # when we sent the ping of that echo
        self.fresh_at: float | None = None  # we have applied all of the peer's changes up to this time
        self.waiting = 0  # changes that are pending at the peer
        self._began = now
        self._echo_us = 0
        self._ping = (0, now)  # the peer's newest ping, and its arrival time
        self._round_trips: deque[float] = deque(maxlen=_SAMPLES)

    def heartbeat(self, now: float, lag_s: float | None, waiting: int) -> Heartbeat:
        return Heartbeat(
            ping_us=self._stamp(now),
            echo_us=self._ping[0],
            held_us=int((now - self._ping[1]) * _US),
            lag_us=None if lag_s is None else int(lag_s * _US),
            waiting=waiting,
        )

    def receive(self, beat: Heartbeat, now: float) -> None:
        self._ping, self.waiting = (beat.ping_us, now), beat.waiting
        if not 0 < beat.echo_us <= self._stamp(now):
            return
        sent_at = self._began + (beat.echo_us - 1) / _US
        if beat.echo_us > self._echo_us:
            self._echo_us, self.heard_at, self.echoed_at = beat.echo_us, now, sent_at
        made_at = min(now, sent_at + beat.held_us / _US)
        self._round_trips.append(now - made_at)
        if beat.HasField("lag_us"):
            self.fresh_at = max(self.fresh_at or self._began, made_at - beat.lag_us / _US)

    @property
    def round_trip_ms(self) -> float:
        return min(self._round_trips, default=0.0) * 1000

    def coarse_round_trip_ms(self, stored_ms: int) -> int:
        """Keeps the stored value unless it is far off, because each change recompiles the sidecars."""
        is_near = abs(self.round_trip_ms - stored_ms) < max(_ROUND_TRIP_STEP_MS, stored_ms / 4)
        return stored_ms if is_near or len(self._round_trips) < _SAMPLES_MIN else round(self.round_trip_ms)

    def _stamp(self, now: float) -> int:
        return int((now - self._began) * _US) + 1
