"""Removes forged identity headers from a client's connection to a TCP port of an ingress gateway.

This is needed if the port's service also gets identity headers through the gateway's HTTP rules. The service
sees the gateway as the caller either way, so a client must not be able to write those headers itself.
"""

from typing import TYPE_CHECKING

from ..h2.outbox import Outbox
from ..http1.errors import BadMessage
from ..policy.tunnels import TunnelCleaner
from ..proxy.tcp import TcpDownstream

if TYPE_CHECKING:
    from .ingress_manager import IngressManager


class CleanedTcpDownstream(TcpDownstream):
    __slots__ = ("_cleaner",)

    def __init__(self, outbox: Outbox, manager: IngressManager) -> None:
        super().__init__(outbox, manager)
        self._cleaner = TunnelCleaner(b"", lambda: manager.port.cleaned, manager.header_list_max)

    def data_received(self, data: bytes) -> None:
        try:
            cleaned = self._cleaner.clean(data)
        except BadMessage as bad:
            self.abort_with("malformed", problem=bad.reason)
        else:
            super().data_received(cleaned)

    def write(self, data: bytes) -> None:
        if data:
            self._cleaner.on_reply(data)
        super().write(data)
