"""What the counters have gained since the last look, as the registry is told it.

Looks at every series about once a second; the switch itself does nothing for it.
"""

import struct

from weft.pb.mesh.v1.observe_pb2 import Ended, Measurement, Measurements

from ..telemetry.stats import CLASSES, CallLabels, Direction, Outcome, Series, Telemetry

_SIDES = {
    Direction.OUTBOUND: Measurement.SIDE_OUTBOUND,
    Direction.INBOUND: Measurement.SIDE_INBOUND,
}
_CLASS_NUMBERS = {name: number for number, name in enumerate(CLASSES)}


class LoadMeter:
    """Of one telemetry. What was counted before it was made is not told."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        self._told: dict[CallLabels, Series] = {}
        self.skip()

    def skip(self) -> None:
        """Forgets what was counted until now: after a pause it would look like a burst."""
        for call, series in list(self._telemetry.all_series.items()):
            self._told[call] = series.copy()

    def take(self) -> Measurements | None:
        """What was counted since the last `take` or `skip`; None where nothing was."""
        gained = [
            made for series in list(self._telemetry.all_series.values()) if (made := self._gain(series))
        ]
        return Measurements(calls=gained) if gained else None

    def _gain(self, series: Series) -> Measurement | None:
        before = self._told.get(series.call)
        if before is not None and before.ended == series.ended:
            return None
        self._told[series.call] = series.copy()
        gain = series.since(before)
        direction, source, destination, route, target = series.call
        fine = [] if any(gain.buckets) else _trimmed(list(gain.fine))
        first = next((at for at, count in enumerate(fine) if count), 0)
        return Measurement(
            side=_SIDES[direction],
            peer=destination if direction is Direction.OUTBOUND else source,
            route=route,
            target=target,
            ended=[_ended(outcome) for outcome in gain.outcomes()],
            latency=_trimmed(gain.histogram()),
            latency_sum_s=max(0.0, gain.sum_s),
            injected=gain.injected,
            reasons=gain.reasons,
            fine_latency=struct.pack(f"<{len(fine) - first}I", *fine[first:]),
            fine_first=first,
        )


def _ended(outcome: Outcome) -> Ended:
    number = _CLASS_NUMBERS[outcome.status_class]
    return Ended(status_class=number, grpc_status=outcome.grpc_status, requests=outcome.requests)


def _trimmed(buckets: list[int]) -> list[int]:
    while buckets and not buckets[-1]:
        buckets.pop()
    return buckets
