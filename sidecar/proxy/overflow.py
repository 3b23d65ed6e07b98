"""Extra upstream connections, for a caller that has used up its quota of streams on the shared ones."""

from typing import TYPE_CHECKING

from ..h2.flow import CREDIT_BYTES
from .exchange import Exchange
from .upstream import Upstream

if TYPE_CHECKING:
    from .endpoint import Endpoint

# The initial flow-control window of a response from a sidecar, and from the application. The second is
# larger: the first bytes only fill the next sidecar's window, so they do not prove that the caller reads.
FIRST_WINDOW_BYTES = 8 * 1024
APP_FIRST_WINDOW_BYTES = 16 * 1024
UNREAD_BYTES = 4 * 1024  # the full window is granted when only this much of the initial one is left


class OverflowUpstream(Upstream):
    """A connection that grants a response its full window only after the caller starts to read. So an unread
    response buffers only an eighth of a window at each hop."""

    __slots__ = ()

    @property
    def initial_window(self) -> int:  # type: ignore[override]  # it depends on who is there
        return APP_FIRST_WINDOW_BYTES if self.tls_peer is None else FIRST_WINDOW_BYTES

    def open_stream(self, exchange: Exchange, endpoint: Endpoint) -> None:
        super().open_stream(exchange, endpoint)
        half = exchange.peer
        window = self.initial_window
        half.recv_window = window
        half.unacked_bytes = CREDIT_BYTES - (window - UNREAD_BYTES)
