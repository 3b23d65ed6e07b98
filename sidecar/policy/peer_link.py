"""Decides how to reach the instances of another cluster, and when that link counts as broken. Sans-IO.

A mesh gateway never decrypts, so a caller cannot tell a dead instance from a dead hop behind the gateway. A
failed dial therefore only marks the instance as unreachable, until a handshake with it succeeds.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from enum import Enum, auto
from math import inf

from weft.kernel.backoff import exponential_delay

from ..config.traffic import Address, Gateway

SUSPECT_S = 10.0  # a gateway that failed is tried last for this long
SHARED_REDIALS = 3
# How long to keep using an instance that the peer's gateway chose. The time is short because the instance may
# turn critical unnoticed.
STAND_IN_S = 10.0
# The first and the longest pause between attempts to dial a peer's instance without a gateway. Attempts back
# off because, in our own network, that address may belong to an unrelated host.
DIRECT_RETRY_S = 5.0
DIRECT_RETRY_S_MAX = 300.0
# Seconds without a frame before each `Silence` action. All but PROBE_S are extended on a slow link.
PROBE_S = 1
REDIAL_S = 2
LEAVE_S = 3
DEAD_S = 5


class Silence(Enum):
    """The action to take on a silent connection."""

    WAIT = auto()
    ASK = auto()  # send a frame that the peer must acknowledge
    REDIAL = auto()  # dial a new connection, since another gateway may still answer
    LEAVE = auto()  # send no new requests on it, but keep its open streams
    CLOSE = auto()


def evaluate_silence(silent_s: int, round_trip_s: float, connect_timeout_s: float) -> Silence:
    """Returns the action for a connection that has received nothing for `silent_s`.
    A slow link gets three round trips of extra time, which is what a new connection would take."""
    late_s = silent_s - int(3 * round_trip_s)
    if late_s >= max(DEAD_S, connect_timeout_s):
        return Silence.CLOSE
    if late_s >= LEAVE_S:
        return Silence.LEAVE
    if late_s >= REDIAL_S:
        return Silence.REDIAL
    return Silence.ASK if silent_s == PROBE_S else Silence.WAIT


class GatewaySet:
    """The gateways of one target. Times are seconds of one monotonic clock."""

    def __init__(self) -> None:
        self.healthy: dict[Address, bool] = {}  # each gateway's health, according to the registry
        self._shared: set[Address] = set()
        self._failed_at: dict[Address, float] = {}

    def configure(self, gateways: Collection[Gateway]) -> set[Address]:
        """Replaces the list of gateways. Returns the removed or newly unhealthy ones, to stop using."""
        before, self.healthy = self.healthy, {gateway.address: gateway.healthy for gateway in gateways}
        self._shared = {gateway.address for gateway in gateways if gateway.is_shared}
        self._failed_at = {address: at for address, at in self._failed_at.items() if address in self.healthy}
        leaving = before.keys() - self.healthy.keys()
        if any(self.healthy.values()):
            leaving |= {
                address for address, healthy in self.healthy.items() if before.get(address) and not healthy
            }
        return leaving

    def dial_order(self, now: float, random: Callable[[], float]) -> list[Address]:
        """Returns the gateways in the order to dial them. Unhealthy ones stay: the report may be stale.
        A load balancer's address is repeated, because the next dial may reach another replica."""
        ordered = sorted(
            self.healthy,
            key=lambda address: (not self.healthy[address], self.is_suspect(address, now), random()),
        )
        return ordered + [address for address in ordered if address in self._shared] * SHARED_REDIALS

    def is_suspect(self, address: Address, now: float) -> bool:
        return now < self._failed_at.get(address, -inf) + SUSPECT_S

    def record_failure(self, address: Address, now: float) -> None:
        if address in self.healthy:
            self._failed_at[address] = now

    def record_success(self, address: Address) -> None:
        self._failed_at.pop(address, None)


@dataclass(slots=True)
class DirectPath:
    """Tracks whether an instance can be dialled without gateways. A handshake must prove it, because both
    clusters may use the same private addresses."""

    verified: bool = False
    retry_at: float = -inf
    pause_s: float = DIRECT_RETRY_S

    def claim_attempt(self, now: float) -> bool:
        """Returns whether a direct dial is due now. If so, schedules the next one and doubles the pause."""
        if self.verified or now < self.retry_at:
            return False
        self.retry_at = now + self.pause_s
        self.pause_s = exponential_delay(self.pause_s, DIRECT_RETRY_S_MAX)
        return True

    def record_success(self) -> None:
        self.verified = True
        self.pause_s = DIRECT_RETRY_S
