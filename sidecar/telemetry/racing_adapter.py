"""Makes the `requests` library connect to whichever address of a host answers first.

The library tries addresses in turn, and has no public way to take a connected socket. So the adapter races
them on a connection of its own, and keeps the winner until it fails or disappears from DNS.
"""

import socket
import time
from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import requests

from weft.kernel.dialling import race_blocking
from weft.kernel.outgoing.blocking_sessions import TrustingAdapter

LOOK_UP_EVERY_S = 30.0  # how often DNS is checked while the chosen address works


class RacingAdapter(TrustingAdapter):
    """Serves one origin. Dials an IP address, but uses the host name for Host, SNI and TLS checks."""

    def __init__(self, url: str, timeout_s: float) -> None:
        super().__init__(pool_connections=1)
        self._url = urlsplit(url)
        self._timeout_s = timeout_s
        self._winner = ""
        self._look_up_at_s = 0.0

    def send(self, request: requests.PreparedRequest, *args: Any, **kwargs: Any) -> requests.Response:
        try:
            if time.monotonic() >= self._look_up_at_s:
                with suppress(socket.gaierror):  # if DNS is down, keep the current address
                    self._choose_address()
                self._look_up_at_s = time.monotonic() + LOOK_UP_EVERY_S
            named = request.copy()  # copied, so that a redirect does not inherit the Host header
            named.headers["Host"] = self._url.netloc.rpartition("@")[2]
            return super().send(named, *args, **kwargs)
        except OSError as error:
            self._winner = ""
            self._look_up_at_s = 0.0
            if isinstance(error, requests.RequestException):
                raise
            raise requests.ConnectionError(error) from None  # OpenTelemetry retries only on this error

    def _choose_address(self) -> None:
        port = self._url.port or (443 if self._url.scheme == "https" else 80)
        addresses = socket.getaddrinfo(self._url.hostname, port, type=socket.SOCK_STREAM)
        if len(addresses) == 1:
            self._winner = ""
        elif all(address[4][0] != self._winner for address in addresses):
            with race_blocking(addresses, self._timeout_s) as winner:
                self._winner = winner.getpeername()[0]

    def build_connection_pool_key_attributes(self, *args: Any, **kwargs: Any) -> tuple[Any, Any]:
        where, tls = super().build_connection_pool_key_attributes(*args, **kwargs)
        return {**where, "host": self._winner or where["host"]}, {**tls, "server_hostname": where["host"]}
