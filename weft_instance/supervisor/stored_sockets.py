"""Keeps the upstreams' TCP sockets in the file descriptor store of the instance's unit.

Only a unit's own process can add to that store. So for a shared proxy, the store has one `Locker`.
"""

import contextlib
import itertools
import json
import socket
from collections.abc import Mapping, Sequence
from functools import cache

from weft.host import systemd
from weft.host.unix_sockets import UNIX

from ..runner.channel import adopt
from ..runner.held_sockets import HeldSockets

LOCKER = "locker"  # its name in the store
PER_MESSAGE = 250  # Linux allows 253 descriptors
MESSAGE_BYTES_MAX = 32 * 1024
_STORED = "upstream-"  # how the other names begin

Changes = Mapping[str, Sequence[socket.socket]]
"""The new sockets of some addresses; none for an address that is given up."""


class Locker:
    """A socket that sends to itself. The sockets in its unread messages stay open for as long as it does."""

    def __init__(self, descriptor: int | None = None) -> None:
        self.socket = (
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) if descriptor is None else adopt(descriptor)
        )
        if descriptor is None:
            self.socket.setblocking(False)
            self.socket.bind("")
            self.socket.connect(self.socket.getsockname())  # from now on, nobody else can send to it
            self.take().close()

    def take(self) -> HeldSockets:
        held = HeldSockets()
        with contextlib.suppress(BlockingIOError):
            while True:
                addresses, descriptors, _, _ = socket.recv_fds(self.socket, MESSAGE_BYTES_MAX, PER_MESSAGE)
                for address, descriptor in zip(json.loads(addresses), descriptors, strict=False):
                    held.setdefault(address, []).append(adopt(descriptor))
        return held

    def put(self, sockets: Changes) -> None:
        """If there is no room, connections are refused during the next restart."""
        named = [(address, its.fileno()) for address, all_its in sockets.items() for its in all_its]
        with contextlib.suppress(OSError):
            for some in itertools.batched(named, PER_MESSAGE, strict=False):
                addresses, descriptors = zip(*some, strict=True)
                socket.send_fds(self.socket, [json.dumps(addresses).encode()], descriptors)

    def copy(self) -> HeldSockets:
        self.put(held := self.take())
        return held

    def update(self, changes: Changes) -> None:
        with contextlib.closing(self.take()) as held:
            self.put({**held, **changes})


def store_in_systemd(changes: Changes) -> None:
    for address, sockets in changes.items():
        if not address.startswith(UNIX):  # systemd removes their directory at a restart
            systemd.store(_STORED + address.replace(":", "_"), [listener.fileno() for listener in sockets])


@cache
def stored_by_systemd() -> HeldSockets:
    """Takes over what systemd has passed to this process."""
    held = HeldSockets()
    for name, descriptor in systemd.passed_descriptors():
        if name.startswith(_STORED):
            held.setdefault(name.removeprefix(_STORED).replace("_", ":"), []).append(adopt(descriptor))
        elif name == LOCKER:
            with (locker := Locker(descriptor)).socket:
                held.update(locker.take())
    return held
