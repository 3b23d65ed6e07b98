"""The ports of the application. Each has its own inbound connection manager, with its own pools."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence

from ..config.snapshot import Inbound
from .inbound import InboundManager
from .peer import called_port
from .pool import Pool
from .request_limit import RequestLimit


class InboundPorts:
    """Holds an inbound manager for each port of the application, and hands connections to the right one.

    `default` serves the default port, whether or not a caller names it.
    """

    def __init__(self, make: Callable[[], InboundManager]) -> None:
        self._make = make
        self.default = make()
        self.by_name = {"": self.default}
        self._others: dict[str, InboundManager] = {}
        self._unhealthy_reason = ""
        self._limits: dict[str | None, RequestLimit] = {}  # by port; None: of the ports without their own

    def managers(self) -> list[InboundManager]:
        return [self.default, *self._others.values()]

    def pools(self) -> Iterator[Pool]:
        for manager in self.managers():
            yield from manager.app.all

    def choose_manager(self, transport: asyncio.BaseTransport) -> InboundManager | None:
        return self.by_name.get(called_port(transport))

    def set_app_health(self, trouble: str) -> None:
        self._unhealthy_reason = trouble
        for manager in self.managers():
            manager.set_app_health(trouble)

    def configure(self, inbound: Inbound) -> list[Pool]:
        """Creates, updates and removes the ports' managers to match `inbound`.

        Returns the connection pools of the removed ports, which the caller must close.
        """
        before = self.by_name
        old = self._others
        self._others = {
            name: old.pop(name) if name in old else self._new_manager() for name in inbound.other_ports
        }
        self.by_name = {"": self.default, inbound.port: self.default, **self._others}
        for name, manager in before.items():
            if self.by_name.get(name) is not manager:
                _close_port_connections(manager, name)
        for own in (inbound, *inbound.other_ports.values()):
            manager = self.by_name[own.port]
            manager.app.configure(own.app, own.app_protocol, own.app_policy.connect_timeout_s)
            manager.app.http1.connector.keep_alive_s = own.app_policy.keep_alive_s
            manager.app.set_proxy_protocol(own.app_policy.proxy_protocol)
            manager.configure(own, beside=self.default)
        self._configure_limits((inbound, *inbound.other_ports.values()))
        return [pool for manager in old.values() for pool in manager.app.all]

    def _configure_limits(self, ports: Sequence[Inbound]) -> None:
        """Gives each port its limit on concurrent requests: its own, the service's shared one, or none.

        A limit that remains keeps its count. A limit that is removed lets its waiting requests pass.
        """
        old, self._limits = self._limits, {}
        for port in ports:
            owner = port.port if port.port_requests_max else None
            slots = port.port_requests_max or port.requests_max
            limit = None
            if slots:
                limit = self._limits.get(owner) or old.pop(owner, None) or RequestLimit(self.default.outbox)
                limit.resize(slots)
                self._limits[owner] = limit
            self.by_name[port.port].set_limit(limit)
        for limit in old.values():
            limit.resize(0)

    def limits(self) -> Iterable[RequestLimit]:
        return self._limits.values()

    def _new_manager(self) -> InboundManager:
        manager = self._make()
        manager.set_app_health(self._unhealthy_reason)
        return manager


def _close_port_connections(manager: InboundManager, port: str) -> None:
    """Ends the connections to a port that the manager serves no more. They would reach another port."""
    manager.abort_undetected()
    for conn in list(manager.connections):
        if conn.aio is not None and (conn.tls_peer is None or called_port(conn.aio) == port):
            conn.abort_with("port_changed", port=port)
