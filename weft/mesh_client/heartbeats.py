"""Detects a server whose event loop has stalled, by its missing heartbeats.

gRPC's keepalive pings do not show a stall, because gRPC answers them from other threads.
"""

from collections.abc import Awaitable, Callable

from weft.pb.mesh.v1.trouble_pb2 import Trouble

from ..kernel.aio import next_tick
from ..kernel.troubles import TROUBLES

TICK_S = 1.0
GRACE_S = 7.0  # how late a heartbeat may be; far longer than the stalls of an overloaded server
OPENING_S = 8.0  # the wait for a stream's headers; it doubles, because a starting server may be busy
OPENING_DOUBLINGS_MAX = 4


class Watchdog:
    """Fires when a server has sent nothing on a stream for too long.

    It counts the silence in ticks and not by the clock, so that a stall of this process does not add to it.
    """

    def __init__(self, failed_openings: int) -> None:
        self._allowed_s: float | None = OPENING_S * 2 ** min(failed_openings, OPENING_DOUBLINGS_MAX)
        self._silent_s = 0.0
        self.is_listening = True  # False while this process handles a message
        self.has_fired = False

    def on_open(self) -> None:
        """Suspends the time-out when the stream's headers arrive, until the first heartbeat."""
        self._allowed_s = None

    def on_message(self, heartbeat_ms: int) -> None:
        self._silent_s = 0.0
        self.is_listening = True
        if heartbeat_ms:
            self.on_heartbeat(heartbeat_ms)

    def on_heartbeat(self, heartbeat_ms: int) -> None:
        """It may have come on another stream of the connection."""
        self._silent_s = 0.0
        self._allowed_s = heartbeat_ms / 1000 + GRACE_S

    async def wait_for_silence(self, can_move: Callable[[], Awaitable[bool]] | None = None) -> None:
        """Returns once the server has been silent for too long, and `can_move`, if given, returns True."""
        while not self.has_fired:
            await next_tick(TICK_S)
            if self.is_listening and self._allowed_s is not None:
                self._silent_s += TICK_S
                self.has_fired = self._silent_s > self._allowed_s and (can_move is None or await can_move())


def own_troubles() -> list[Trouble]:
    """Returns this process's current faults, such as a hung disk, as protobuf messages."""
    return [
        Trouble(part=trouble.part, fault=trouble.fault, subject=trouble.subject)
        for trouble in TROUBLES.current()
    ]
