"""Sans-IO. How instances of another cluster are reached, and when the link to them counts as broken.

A gateway never decrypts, so a caller cannot tell a dead instance from a dead hop behind the gateway. A failed
dial therefore blames nobody. The instance is unreachable until a handshake with it succeeds.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from enum import Enum, auto

from weft.kernel.backoff import doubled

from ..config.traffic import Address, Gateway

SUSPECT_S = 10.0  # a gateway that failed is tried last for this long
SHARED_AGAIN = 3
STAND_IN_S = 10.0  # how long we keep an instance that a gateway chose; it may turn critical meanwhile
# Back-off between direct dials. In our own network, the instance's address may belong to an unrelated host.
DIRECT_RETRY_S, DIRECT_RETRY_S_MAX = 5.0, 300.0
# Thresholds for `Silence`, in seconds without a frame. All but the first grow with the link's round trip.
ASK_S, REDIAL_S, LEAVE_S, DEAD_S = 1, 2, 3, 5


class Silence(Enum):
    """The action to take on a silent connection."""

    WAIT = auto()
    ASK = auto()  # send a frame that the peer must acknowledge
    REDIAL = auto()  # another gateway may still answer
    LEAVE = auto()  # no new requests; open streams may yet survive
    CLOSE = auto()


def judge_silence(silent_s: int, round_trip_s: float, connect_timeout_s: float) -> Silence:
    """A slow link gets more time: a new connection takes three round trips."""
    late_s = silent_s - int(3 * round_trip_s)
    if late_s >= max(DEAD_S, connect_timeout_s):
        return Silence.CLOSE
    if late_s >= LEAVE_S:
        return Silence.LEAVE
    if late_s >= REDIAL_S:
        return Silence.REDIAL
    return Silence.ASK if silent_s == ASK_S else Silence.WAIT


class GatewaySet:
    """The gateways of one target. Times are seconds of one monotonic clock."""

    def __init__(self) -> None:
        self.healthy: dict[Address, bool] = {}  # as the registry reports it
        self._shared: set[Address] = set()
        self._failed_at: dict[Address, float] = {}

    def configure(self, gateways: Collection[Gateway]) -> set[Address]:
        """Returns the gateways that connections should leave."""
        before, self.healthy = self.healthy, {it.address: it.healthy for it in gateways}
        self._shared = {it.address for it in gateways if it.is_shared}
        self._failed_at = {it: at for it, at in self._failed_at.items() if it in self.healthy}
        leaving = before.keys() - self.healthy.keys()
        if any(self.healthy.values()):
            leaving |= {it for it, healthy in self.healthy.items() if before.get(it) and not healthy}
        return leaving

    def in_order(self, now: float, draw: Callable[[], float]) -> list[Address]:
        """Returns the best gateway first. Critical gateways stay listed, since their health may be stale.

        A load balancer's address is repeated, because the next dial may reach another replica.
        """
        ordered = sorted(
            self.healthy, key=lambda it: (not self.healthy[it], self.is_suspect(it, now), draw())
        )
        return ordered + [it for it in ordered if it in self._shared] * SHARED_AGAIN

    def is_suspect(self, address: Address, now: float) -> bool:
        return address in self._failed_at and now < self._failed_at[address] + SUSPECT_S

    def failed(self, address: Address, now: float) -> None:
        if address in self.healthy:
            self._failed_at[address] = now

    def succeeded(self, address: Address) -> None:
        self._failed_at.pop(address, None)


@dataclass(slots=True)
class DirectPath:
    """Tracks whether an instance can be dialled without gateways. A handshake must prove it, because both
    clusters may use the same private addresses."""

    proven: bool = False
    retry_at: float = float("-inf")
    pause_s: float = DIRECT_RETRY_S

    def take_turn(self, now: float) -> bool:
        """Whether to try a handshake there now. Each turn doubles the pause before the next."""
        if self.proven or now < self.retry_at:
            return False
        self.retry_at = now + self.pause_s
        self.pause_s = doubled(self.pause_s, DIRECT_RETRY_S_MAX)
        return True

    def succeeded(self) -> None:
        self.proven, self.pause_s = True, DIRECT_RETRY_S
