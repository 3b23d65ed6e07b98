"""Chooses ports on 127.0.0.1, and prefers the usual ports if they are free."""

import random
import socket

from .errors import StepFailed
from .narrator import Narrator

HOST = "127.0.0.1"
SPARE_PORTS = range(11_000, 12_000)
"""Below 32,768, like the usual ones. The kernel gives higher ports to outgoing connections, and one of
those could take the port of an instance while that instance is down."""


class Ports:
    """Hands out each port only once, after checking that it is free."""

    def __init__(self, narrator: Narrator) -> None:
        self._narrator = narrator
        self._given: set[int] = set()

    def take(self, preferred: int, purpose: str) -> int:
        """`preferred`, or a free port, which is then announced."""
        port = preferred if self._is_free(preferred) else self._any()
        if port != preferred:
            self._narrator.say(f"port {preferred} ({purpose}) is taken, using {port}")
        self._given.add(port)
        return port

    def _is_free(self, port: int) -> bool:
        if port in self._given:
            return False
        with socket.socket() as probe:
            # With SO_REUSEADDR, which servers also set, a port in TIME_WAIT counts as free.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((HOST, port))
            except OSError:
                return False
        return True

    def _any(self) -> int:
        for port in random.sample(SPARE_PORTS, len(SPARE_PORTS)):
            if self._is_free(port):
                return port
        raise StepFailed(f"all ports from {SPARE_PORTS[0]} to {SPARE_PORTS[-1]} are taken")
