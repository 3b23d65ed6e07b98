"""Receives from a sidecar the instance addresses that its transparent proxy's nftables rules must intercept.

The process that holds the rules has no token with which to read the catalog.
"""

import contextlib
import selectors
import socket
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from weft.host.unix_sockets import peer_uid
from weft.kernel.errors import EnvironmentProblem
from weft.protocol.address_feed import LINE_BYTES_MAX, decode_addresses, feed_socket
from weft.protocol.transparent import parse_real_address

Addresses = dict[str, tuple[str, int]]
"""Each `IP:PORT` with its two parts."""


@dataclass(slots=True)
class _Sidecar:
    unread: bytes = b""
    addresses: Addresses | None = None


class AddressFeed:
    """Listens for the sidecars that run as `sidecar_uid()`. Raises EnvironmentProblem."""

    def __init__(self, redirect_port: int, sidecar_uid: Callable[[], int | None]) -> None:
        self._sidecar_uid = sidecar_uid
        self._sidecars: dict[socket.socket, _Sidecar] = {}  # the newest is last; a hot restart has two
        self._listener = socket.socket(socket.AF_UNIX)
        try:
            self._listener.bind(feed_socket(redirect_port))
        except OSError as error:
            self._listener.close()
            raise EnvironmentProblem(
                f"cannot listen for the sidecar ({error.strerror}); use another --redirect-port"
            ) from None
        self._listener.listen()
        self._listener.setblocking(False)
        self._selector = selectors.EpollSelector()
        self._selector.register(self._listener, selectors.EVENT_READ)

    def fileno(self) -> int:
        """Becomes readable when `read` has news."""
        return self._selector.fileno()

    def read(self) -> Addresses | None:
        """Returns what the newest sidecar wants, or None if no running one has said so. It never blocks."""
        self._accept()
        for channel, sidecar in list(self._sidecars.items()):
            if not _receive(channel, sidecar):
                self._drop(channel)
        wanted = (sidecar.addresses for sidecar in reversed(self._sidecars.values()))
        return next((addresses for addresses in wanted if addresses is not None), None)

    def close(self) -> None:
        for channel in list(self._sidecars):
            self._drop(channel)
        self._selector.close()
        self._listener.close()

    def _accept(self) -> None:
        try:
            channel, _ = self._listener.accept()
        except OSError:  # nobody waits
            return
        if peer_uid(channel) != self._sidecar_uid():
            channel.close()
            return
        channel.setblocking(False)
        self._selector.register(channel, selectors.EVENT_READ)
        self._sidecars[channel] = _Sidecar()

    def _drop(self, channel: socket.socket) -> None:
        self._selector.unregister(channel)
        del self._sidecars[channel]
        channel.close()


def _receive(channel: socket.socket, sidecar: _Sidecar) -> bool:
    """Returns whether the connection is still of use."""
    try:
        received = channel.recv(LINE_BYTES_MAX)
        *lines, sidecar.unread = (sidecar.unread + received).split(b"\n")
        if lines:
            sidecar.addresses = _allowed(decode_addresses(lines[-1]), sidecar.addresses or {})
    except BlockingIOError:
        return True
    except OSError, msgspec.DecodeError:
        return False
    return bool(received) and len(sidecar.unread) <= LINE_BYTES_MAX


def _allowed(texts: list[str], known: Addresses) -> Addresses:
    """Keeps only what `--catch` would take, because the sidecar has fewer privileges than we do."""
    addresses = {}
    for text in texts:
        with contextlib.suppress(ValueError):
            addresses[text] = known.get(text) or parse_real_address(text)
    return addresses
