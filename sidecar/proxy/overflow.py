"""Overflow connections carry the streams that a caller opens beyond its part of the shared connections."""

from typing import TYPE_CHECKING

from ..h2.flow import CREDIT_BYTES
from .exchange import Exchange
from .upstream import Upstream

if TYPE_CHECKING:
    from .endpoint import Endpoint

# The initial window of a response. The application gets a larger one than a sidecar does. Its first bytes
# only fill the next sidecar's initial window, so forwarding them does not prove that the caller reads.
FIRST_WINDOW_BYTES, APP_FIRST_WINDOW_BYTES = 8 * 1024, 16 * 1024
UNREAD_BYTES = 4 * 1024  # the full window is granted when only this much of the initial one is left


class OverflowUpstream(Upstream):
    """A response gets a full window only after its caller starts to read. So an unread response costs an
    eighth of a window, here and at every later hop."""

    __slots__ = ()

    @property
    def first_window(self) -> int:  # type: ignore[override]  # it depends on who is there
        return APP_FIRST_WINDOW_BYTES if self.proven is None else FIRST_WINDOW_BYTES

    def open(self, exchange: Exchange, endpoint: "Endpoint") -> None:
        super().open(exchange, endpoint)
        half, window = exchange.peer, self.first_window
        half.recv_window = window
        half.owed = CREDIT_BYTES - (window - UNREAD_BYTES)
