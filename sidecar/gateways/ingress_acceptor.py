"""Accepts the connections of one ingress port. It first reads what precedes their own protocol:
a load balancer's PROXY header, and the SNI where TLS is passed through."""

import asyncio
from collections.abc import Sequence
from typing import Any, cast

from weft.proxy_rules.hosts import HostTable
from weft.proxy_rules.values import SNI_CHARS_MAX

from ..policy.forwarded import is_in_networks
from ..policy.ingress_routing import build_sni_table
from ..policy.proxy_protocol import Addresses, read_header
from ..proxy.client_hello import Hello, server_name
from ..proxy.cuts import report_cut
from ..proxy.detect import switch_protocol
from ..proxy.tls_layer import HANDSHAKE_S
from ..proxy.waiting import Waiting
from .ingress_manager import IngressManager
from .ingress_tls import HANDSHAKES_MAX


class Acceptor:
    """Accepts the connections of one ingress port, and hands each to its connection manager.

    `main` is the manager that handles the port's traffic itself. If the port only passes TLS through, it is
    any of the passthrough managers.
    """

    main: IngressManager
    by_sni: HostTable[IngressManager] | None

    def __init__(self) -> None:
        self.waiting = Waiting[_Inspector](HANDSHAKE_S)

    def configure(self, managers: Sequence[IngressManager]) -> None:
        self.main = min(managers, key=lambda manager: manager.port.server_name)
        passes_through = any(manager.port.server_name for manager in managers)
        self.by_sni = (
            build_sni_table([(manager.port, manager) for manager in managers]) if passes_through else None
        )

    def accept(self) -> asyncio.BaseProtocol:
        return _Inspector(self) if self.by_sni or self.main.port.proxy_protocol_from else self.main.accept()

    def close(self) -> None:
        for inspector in list(self.waiting):
            inspector.abort()


class _Inspector(asyncio.Protocol):
    _transport: asyncio.Transport

    def __init__(self, acceptor: Acceptor) -> None:
        self._acceptor = acceptor
        self._senders = acceptor.main.port.proxy_protocol_from  # empty once the header is read
        self._data = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        waiting = self._acceptor.waiting
        if not self._source_ip():  # it is gone already, as after a health check
            self.abort()
            return
        if self._senders and not is_in_networks(self._source_ip(), self._senders):
            self._refuse("ProxyProtocolFrom does not list this address")
            return
        if len(waiting) >= HANDSHAKES_MAX:
            next(iter(waiting))._refuse(f"over {HANDSHAKES_MAX} connections await their first bytes")
        waiting.add(self)

    def on_timeout(self) -> None:
        self._refuse(f"the client's first bytes took over {HANDSHAKE_S:g} s")

    def _source_ip(self) -> str:
        return str((self._transport.get_extra_info("peername") or ("",))[0])

    def data_received(self, data: bytes) -> None:
        self._data += data
        try:
            manager = self._choose_manager() if self._read_proxy_header() else None
        except ValueError as error:
            self._refuse(str(error))
            return
        if manager is not None:
            self._stop()
            switch_protocol(self._transport, cast(asyncio.Protocol, manager.accept()), self._data)

    def _read_proxy_header(self) -> bool:
        if self._senders and (header := read_header(self._data)):
            ends, length = header
            self._senders = ()
            self._data = self._data[length:]
            if ends is not None:
                self._transport = cast(asyncio.Transport, _ProxiedTransport(self._transport, ends))
                self._acceptor.main.count_feature_use("proxy_protocol")
        return not self._senders

    def _choose_manager(self) -> IngressManager | None:
        """Picks the connection's manager, by the SNI if the port passes TLS through.

        Returns None if more bytes are needed. Raises ValueError if an SNI is needed, and the client does not
        start TLS or no listener matches.
        """
        if self._acceptor.by_sni is None:
            return self._acceptor.main
        name = server_name(self._data) if self._data else Hello.PENDING
        if name is Hello.PENDING:
            return None
        if name is Hello.NO_TLS:
            raise ValueError("the client did not start a TLS handshake")
        manager = self._acceptor.by_sni.find(name[-SNI_CHARS_MAX:] if isinstance(name, str) else "")
        if manager is None:
            raise ValueError("no listener matches the client's SNI")
        if manager.port.server_name:
            manager.count_feature_use("passthrough")
        return manager

    def _refuse(self, problem: str) -> None:
        main = self._acceptor.main
        reason = "proxy_protocol" if self._senders else "not_relayed"
        main.conn_stats.count_refusal(reason)
        report_cut(
            main.telemetry, reason, caller=self._source_ip(), port=main.port.listen.port, problem=problem
        )
        self.abort()

    def abort(self) -> None:
        self._stop()
        self._transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._stop()

    def _stop(self) -> None:
        self._acceptor.waiting.pop(self, None)


class _ProxiedTransport:
    """A load balancer's transport, with the addresses of the connection that it carries."""

    def __init__(self, transport: asyncio.Transport, ends: Addresses) -> None:
        self._transport = transport
        self._names = {"peername": ends.client, "sockname": ends.server}
        # Each request calls these two.
        self.write = transport.write
        self.is_closing = transport.is_closing

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._names.get(name) or self._transport.get_extra_info(name, default)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)
