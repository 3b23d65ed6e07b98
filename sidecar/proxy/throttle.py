"""Slows a response down, as an injected fault. Its DATA is buffered, and released every STEP_S.

In between, the stream's window is closed. The sender gets no WINDOW_UPDATE for buffered bytes, so the buffer
holds at most one window.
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
