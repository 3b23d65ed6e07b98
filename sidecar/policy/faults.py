"""Fault injection: picks at random the faults that apply to one request. Sans-IO."""

import math
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from weft.kernel.token_bucket import Bucket
from weft.pb.mesh.v1 import mesh_pb2
from weft.proxy_rules.inbound import DELAY_MS_MAX
from weft.proxy_rules.values import PPM_MAX

from ..config.admission import Abort, Delay, Distribution, Fault
from .match import match_of

_LEAST_DRAW = 2.0**-53  # random numbers stay this far from 0 and 1, where a delay would be infinite

# gRPC's http-grpc-status-mapping, for answers that were not made by a gRPC server.
_GRPC_OF_HTTP = {400: 13, 401: 16, 403: 7, 404: 12, 429: 14, 502: 14, 503: 14, 504: 14}
# The reverse mapping, as gRPC gateways use it (google.rpc.Code).
_HTTP_OF_GRPC = {
    1: 499, 3: 400, 4: 504, 5: 404, 6: 409, 7: 403, 8: 429, 9: 400, 10: 409, 11: 400, 12: 501, 14: 503,
    16: 401,
}  # fmt: skip
_QUANTILES = 1000  # so a share of late requests is exact to 0.1 %
_UNKNOWN = 2
_SERVER_ERROR = 500


_DISTRIBUTIONS = dict(enumerate(Distribution))  # in the order of the protobuf enum


def parse_fault(fault: mesh_pb2.Fault) -> Fault:
    return Fault(
        name=fault.name,
        ppm=fault.ppm,
        match=match_of(fault),
        delay=_parse_delay(fault.delay) if fault.HasField("delay") else None,
        abort=make_abort(fault.abort.http_status, fault.abort.grpc_status)
        if fault.HasField("abort")
        else None,
        bytes_per_second=fault.bytes_per_second,
        reset=fault.reset,
        ends_s=fault.ends_unix_ms / 1000,
    )


def _parse_delay(delay: mesh_pb2.Fault.Delay) -> Delay:
    times_ms = (
        delay.fixed_ms,
        delay.mean_ms,
        delay.deviation_ms,
        delay.least_ms,
        delay.most_ms or DELAY_MS_MAX,
    )
    return Delay(_DISTRIBUTIONS[delay.distribution], *(time_ms / 1000 for time_ms in times_ms))


class Injection(NamedTuple):
    """The request is delayed by `delay_s`, and then reset, aborted or throttled."""

    names: tuple[str, ...]  # the names of the injected faults
    delay_s: float = 0.0
    abort: Abort | None = None
    reset: bool = False
    bytes_per_second: int = 0


NOTHING = Injection(())


def make_abort(http_status: int, grpc_status: int) -> Abort:
    """Builds an Abort. If the HTTP or the gRPC status is 0, derives it from the other."""
    return Abort(
        http_status or _HTTP_OF_GRPC.get(grpc_status, _SERVER_ERROR),
        grpc_status or _GRPC_OF_HTTP.get(http_status, _UNKNOWN),
    )


def sample_faults(faults: Iterable[Fault], wall: float, random: Callable[[], float]) -> Injection:
    """Selects each of `faults` with its probability, and combines the selected ones.
    Delays add up. The lowest bandwidth wins, and so does the first abort or reset. `wall` is Unix seconds,
    and `random` returns random numbers in [0, 1)."""
    names: list[str] = []
    delay_s = 0.0
    rate = 0
    abort: Abort | None = None
    reset = False
    for fault in faults:
        if wall >= fault.ends_s or random() * PPM_MAX >= fault.ppm:
            continue
        names.append(fault.name)
        if fault.delay is not None:
            delay_s += sample_delay(fault.delay, random())
        if abort is None and not reset:
            abort = fault.abort
            reset = fault.reset
        if fault.bytes_per_second:
            rate = min(rate, fault.bytes_per_second) if rate else fault.bytes_per_second
    return Injection(tuple(names), delay_s, abort, reset, rate) if names else NOTHING


def sample_delay(delay: Delay, point: float) -> float:
    """Returns the delay in seconds at the quantile `point`, which is in [0, 1)."""
    point = min(max(point, _LEAST_DRAW), 1 - _LEAST_DRAW)
    if delay.distribution is Distribution.FIXED:
        drawn = delay.fixed_s
    elif delay.distribution is Distribution.UNIFORM:
        drawn = delay.least_s + (delay.most_s - delay.least_s) * point
    elif delay.distribution is Distribution.NORMAL:
        from statistics import NormalDist  # imported late: it costs 0.8 MB with `decimal` and `fractions`

        drawn = delay.mean_s + delay.deviation_s * NormalDist().inv_cdf(point)
    else:
        drawn = -delay.mean_s * math.log1p(-point)
    return min(max(drawn, delay.least_s), delay.most_s)


def late_shares(faults: Sequence[Fault], timeout_s: float) -> list[float]:
    """For each fault, the fraction of the requests that it hits whose delay reaches `timeout_s`.

    Of the other faults' delays, it adds only what every request gets.
    """
    certain_s = [
        sample_delay(fault.delay, 0) if fault.delay and fault.ppm == PPM_MAX else 0 for fault in faults
    ]
    return [
        _share_from(fault.delay, timeout_s - (sum(certain_s) - own_s)) if fault.delay and timeout_s else 0
        for fault, own_s in zip(faults, certain_s, strict=True)
    ]


def _share_from(delay: Delay, seconds: float) -> float:
    shorter = bisect_left(
        range(_QUANTILES), seconds, key=lambda at: sample_delay(delay, (at + 0.5) / _QUANTILES)
    )
    return 1 - shorter / _QUANTILES


class Pacer(Bucket):
    """A token bucket that throttles a response. It starts empty, and holds 0.1 seconds' worth of bytes."""

    def __init__(self, bytes_per_second: int, now: float) -> None:
        super().__init__(bytes_per_second, max(1.0, bytes_per_second / 10), now)
        self.tokens = 0.0
