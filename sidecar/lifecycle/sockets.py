"""Binds and holds the listening sockets.

They outlive the processes that accept on them. So callers wait briefly during a restart, and are not refused.
"""

import asyncio
import contextlib
import errno
import os
import socket
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Protocol

import structlog

from weft.host.own_address import address_family
from weft.host.unix_sockets import UNIX
from weft.kernel.errors import EnvironmentProblem, PortTaken

from ..config.traffic import Address
from .twin import Twin

BACKLOG = 4096  # the listen backlog; large enough for many callers that reconnect at once

log = structlog.get_logger(__name__)


class Binder(Protocol):
    async def bind(self, address: Address) -> list[socket.socket]:
        """Returns one or more listening sockets, which the caller must close. Port 0 picks a free port.
        Raises PortTaken or EnvironmentProblem."""

    def release(self, address: Address) -> None:
        """Called when no listener uses the address any more."""


class Sockets:
    """The listening sockets of one process.

    An address without `inherited` sockets gets `copies` new ones, and the kernel balances over them. The
    sockets of the addresses in `kept` stay open without a listener, for the supervisor's next sidecar.
    The files of inherited Unix sockets are the predecessor's until `take_over`, and the successor's after
    `hand_over`. Only in between does a release remove them.
    """

    def __init__(self, copies: int = 1, inherited: Iterable[tuple[str, socket.socket]] = ()) -> None:
        self._copies = copies
        self._held: dict[str, list[socket.socket]] = {}
        for name, bound in inherited:
            self._held.setdefault(name, []).append(bound)
        self._unclaimed = set(self._held)
        self._handed_over = False
        self._borrowed = {name for name in self._held if name.startswith(UNIX)}
        self._twins: dict[str, Twin] = {}
        for name in self._borrowed:
            self._add_twin(name)
        self.kept: set[str] = set()
        self.changed = asyncio.Event()  # `kept`, or the sockets of an address

    def _add_twin(self, name: str) -> None:
        try:
            self._twins[name] = Twin(Path(name.removeprefix(UNIX)), BACKLOG)
        except OSError as error:
            log.warning("failed to renew a socket's file", address=name, error=error.strerror)
            return
        # The first socket stays, since a container may have mounted its file. The last has waiting callers.
        sockets = self._held[name]
        for outdated in sockets[1:-1]:
            outdated.close()
        del sockets[1:-1]
        sockets.append(self._twins[name].socket)

    async def bind(self, address: Address) -> list[socket.socket]:
        return [bound.dup() for bound in self.get_or_bind(address)]

    def get_or_bind(self, address: Address, copies: int = 0) -> list[socket.socket]:
        """Returns the listening sockets for `address`, binding them if needed. Do not close them."""
        self._unclaimed.discard(str(address))
        if (existing := self._held.get(str(address))) is not None:
            if not address.path or _set_mode(address):
                return existing
            self._close_named(str(address))
        bound = bind(address, copies or self._copies)
        self._held[str(address_of(bound[0], address))] = bound
        self.changed.set()
        return bound

    def holds(self, address: Address) -> bool:
        return str(address) in self._held

    def adopt(self, name: str, sockets: list[socket.socket]) -> None:
        """Takes the sockets of an address from the supervisor."""
        self._close_named(name)
        self._held[name] = sockets
        self._unclaimed.add(name)
        self.kept.add(name)

    def keep(self, names: set[str]) -> None:
        """Replaces `kept`, and releases the addresses that have left it and have no listener."""
        if names != self.kept:
            unused = (self.kept - names) & self._unclaimed
            self.kept = names
            for name in unused:
                self.release_named(name)
            self.changed.set()

    def kept_at(self, name: str) -> list[socket.socket]:
        return self._held.get(name, []) if name in self.kept else []

    def take_kept(self) -> dict[str, list[socket.socket]]:
        """Gives the kept sockets away. Their files stay, whichever listener is released later."""
        names = self.kept.intersection(self._held).difference(self._twins)
        return {name: self._held.pop(name) for name in names}

    def release(self, address: Address) -> None:
        self.release_named(str(address))

    def release_named(self, name: str) -> None:
        if name in self.kept:
            self._unclaimed.add(name)
            return
        owns_file = name.startswith(UNIX) and name not in self._borrowed and not self._handed_over
        if self._close_named(name) and owns_file:
            with contextlib.suppress(OSError):
                Path(name.removeprefix(UNIX)).unlink()

    def _close_named(self, name: str) -> bool:
        self._unclaimed.discard(name)
        self._borrowed.discard(name)
        if twin := self._twins.pop(name, None):
            twin.close()
        sockets = self._held.pop(name, [])
        for sock in sockets:
            sock.close()
        return bool(sockets)

    def release_unclaimed(self) -> None:
        """Closes inherited sockets that no listener uses, so that callers are refused and do not hang."""
        for name in list(self._unclaimed):
            self.release_named(name)

    def __iter__(self) -> Iterator[tuple[str, socket.socket]]:
        for name, sockets in self._held.items():
            yield from ((name, sock) for sock in sockets)

    def take_over(self) -> None:
        """Makes the inherited Unix sockets' files ours. Call it just before the predecessor stops."""
        for name, twin in self._twins.items():
            try:
                twin.take_place()
            except OSError as error:
                log.warning("failed to renew a socket's file", address=name, error=error.strerror)
                self._held[name] = self._held[name][:-1]
                self.changed.set()
                twin.close()
        self._twins.clear()
        self._borrowed.clear()

    def hand_over(self) -> None:
        """Records that a new process serves the sockets, so that this one keeps their Unix socket files."""
        self._handed_over = True

    def close(self) -> None:
        for name in list(self._held):
            self._close_named(name)


def address_of(bound: socket.socket, declared: Address) -> Address:
    """The bound address, with port 0 replaced by the real port."""
    if declared.path:
        return declared
    host, port = bound.getsockname()[:2]
    return Address(host=host, port=port, is_loopback_only=declared.is_loopback_only)


def bind(address: Address, copies: int = 1) -> list[socket.socket]:
    """Binds `copies` listening TCP sockets, or one Unix socket. Raises PortTaken or EnvironmentProblem."""
    try:
        if address.path:
            return [_bind_unix(address)]
        first = _bind_tcp(address)
        if copies == 1:
            return [first]
        bound_address = address_of(first, address)
        first.close()
        return [_bind_tcp(bound_address, shared=True) for _ in range(copies)]
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise PortTaken(
                f"{address} is taken by another process; stop it, or register another port"
            ).at_port(address.port) from error
        raise EnvironmentProblem(f"failed to listen on {address}: {error.strerror or error}") from error


def _bind_tcp(address: Address, *, shared: bool = False) -> socket.socket:
    bound = socket.socket(address_family(address.host), socket.SOCK_STREAM)
    try:
        bound.setblocking(False)
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if shared:
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if address.is_loopback_only:
            with contextlib.suppress(PermissionError):  # before Linux 5.7; the listener checks each host too
                bound.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        bound.bind((address.host, address.port))
        bound.listen(BACKLOG)
    except OSError:
        bound.close()
        raise
    return bound


def _bind_unix(address: Address) -> socket.socket:
    path = Path(address.path)
    if path.is_socket() and not _is_listening(address.path):
        path.unlink()  # left behind by a process that was killed
    bound = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        bound.setblocking(False)
        before = os.umask(0o777)  # nobody can connect before the mode is set
        try:
            bound.bind(address.path)
        finally:
            os.umask(before)
        path.chmod(address.mode)
        bound.listen(BACKLOG)
    except OSError:
        bound.close()
        raise
    return bound


def _set_mode(address: Address) -> bool:
    """Gives the file of an open Unix socket its mode. Returns False if the file is gone."""
    path = Path(address.path)
    with contextlib.suppress(OSError):
        if path.is_symlink() or not path.is_socket():
            return False
        path.chmod(address.mode)
    return True


def _is_listening(path: str) -> bool:
    probe = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    probe.settimeout(1.0)
    try:
        probe.connect(path)
    except OSError:
        return False
    finally:
        probe.close()
    return True
