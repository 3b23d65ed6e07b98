"""Slows a response down, as an injected fault. Its DATA is parked and released in steps.

Between steps, PAUSED closes the stream's window. Parked bytes earn no credit, so at most one window waits.
"""

from ..h2.connection import PAUSED
from ..h2.flow import pump
from ..h2.stream import CLOSED
from ..policy.faults import Pacer
from .exchange import Exchange

STEP_S = 0.02


class ResponseThrottle:
    __slots__ = ("_pacer",)

    def __init__(self, exchange: Exchange, bytes_per_second: int, now: float) -> None:
        self._pacer = Pacer(bytes_per_second, now)
        exchange.window -= PAUSED

    def step(self, exchange: Exchange, now: float) -> float:
        """Sends as much as the rate allows. Returns the time of the next step."""
        real = exchange.window + PAUSED
        open_to = self._pacer.take(max(0, min(real, exchange.parked_bytes)), now)
        exchange.window = open_to
        pump(exchange)
        if exchange.state != CLOSED:
            exchange.window += real - open_to - PAUSED
        return now + STEP_S
