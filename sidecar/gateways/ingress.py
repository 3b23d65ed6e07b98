"""The engine of an ingress gateway: a connection manager per port, in front of a sidecar's outbound side."""

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Any

from weft.kernel.logs import REDACTED

from ..config.admission import Admission
from ..config.ingress import Certificate, Ingress, IngressPort
from ..config.snapshot import Snapshot
from ..control_plane.identity import TlsContexts
from ..policy.detours import Detours, detours_of
from ..policy.match import Matcher, reads_of, without_values
from ..policy.multi_value import OnAmbiguity
from ..policy.rate_limit import Limiter
from ..policy.tokens import Verifier
from ..proxy.engine import Engine
from ..proxy.listener import Refused
from ..proxy.listener_set import Wanted
from .ingress_manager import IngressManager


class IngressEngine(Engine):
    """Serves the ports of an ingress gateway. All ports share the rate limits and the JWT verifiers."""

    def __init__(self, **parts: Any) -> None:
        super().__init__(**parts)
        self.wall = self._clock.wall
        self.limiters: list[tuple[Limiter, Matcher]] = []
        self.verifiers: dict[str, Verifier] = {}
        self.reads: frozenset[bytes] = frozenset()  # fields that rate limits and service routes read
        self.detours: dict[str, Detours] = {}
        self.ports: dict[int, IngressManager] = {}
        self._admission: Admission | None = None

    def rotate(self, tls: TlsContexts) -> None:
        super().rotate(tls)
        self._load_certificates()

    def _apply_role(self, snapshot: Snapshot) -> None:
        self._apply_admission(snapshot.inbound.admission)
        routed = (it.reads for it in self.outbound.values())
        self.reads = reads_of(matcher for _, matcher in self.limiters).union(*routed)
        ports = snapshot.role.ports if isinstance(snapshot.role, Ingress) else ()
        self.detours = detours_of(ports, snapshot.upstreams, snapshot.targets)
        kinds = set(map(_kind, ports))
        for number, manager in list(self.ports.items()):
            if _kind(manager.port) not in kinds:
                manager.retire()
                self._leaving.add(self.ports.pop(number))
        for port in ports:
            if port.listen.port not in self.ports:
                self.ports[port.listen.port] = IngressManager(self, port)
            self.ports[port.listen.port].configure(port)
        self._load_certificates()

    def _apply_admission(self, admission: Admission) -> None:
        """Installs the rate limits and JWT verifiers. Unchanged rate limits keep their token buckets."""
        if admission == self._admission:
            return
        self._admission = admission
        existing = {limiter.limit: limiter for limiter, _ in self.limiters}
        self.limiters = [
            (existing.get(it, Limiter(it)), Matcher(it.match, OnAmbiguity.HOLDS)) for it in admission.limits
        ]
        self.verifiers = {
            name: Verifier(it, self._key_sets.of(it)) for name, it in admission.providers.items()
        }

    def _load_certificates(self) -> None:
        mesh = Certificate("(mesh)", self._tls.svid.chain_pem, self._tls.svid.key_pem)
        for manager in self.ports.values():
            manager.load_certificates(mesh)

    def _role_managers(self) -> Iterable[IngressManager]:
        return self.ports.values()

    def _judge_anew(self) -> None:
        for manager in self.ports.values():
            manager.forget_plans()

    def _wanted(self, snapshot: Snapshot) -> dict[str, Wanted]:
        return {
            f"port {number}": Wanted(manager.port.listen, partial(self._accept, number))
            for number, manager in self.ports.items()
        }

    def _accept(self, number: int) -> asyncio.BaseProtocol:
        """Accepts a connection with the port's current manager, which may have changed since the bind."""
        manager = self.ports.get(number)
        return manager.accept() if manager else Refused()

    def status(self) -> dict[str, object]:
        ports = {str(number): _status(manager) for number, manager in self.ports.items()}
        return {**super().status(), "ingress": ports}


def _kind(port: IngressPort) -> tuple[int, bool, bool]:
    """Returns the port's number and mode. If these change, its open connections must be drained."""
    return port.listen.port, port.is_tcp, port.tls is None


def _status(manager: IngressManager) -> dict[str, object]:
    port = manager.port
    return {
        "protocol": "tcp" if port.is_tcp else "http",
        "tls": port.tls is not None,
        "lacks_certificate": manager.lacks_certificate,
        "connections": len(manager.connections),
        "rules": [
            {
                "name": rule.route.name,
                "hosts": rule.hosts,
                "match": Matcher(without_values(rule.route.match, REDACTED)).asks,
                "services": [it.target for it in rule.route.splits],
            }
            for listener in port.listeners
            for rule in listener.rules
        ],
    }
