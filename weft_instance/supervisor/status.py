"""A supervisor's status line: for `systemctl status`, and on an abstract socket for `weft doctor`.

Any local program may read both, without a token. Doctor may be of another version than the supervisor.
"""

import asyncio
import contextlib
import hashlib
import socket
from collections.abc import Callable

import msgspec

from weft.kernel.troubles import Trouble

from .core import STARTING

ADDRESS_BYTES_MAX = 107
RETRY_DELAY_S = 1.0


class Status(msgspec.Struct, frozen=True):
    state: str = STARTING
    reason: str = ""
    instance_key: str = ""  # empty until the instance is registered
    is_gateway: bool = False
    troubles: tuple[Trouble, ...] = ()
    exposed: tuple[str, ...] = ()  # where the application listens beyond loopback
    is_fault_of_mesh: bool = False  # `reason` is not the application's failing check

    def __str__(self) -> str:
        return f"{self.state}: {' '.join(self.reason.split())}"[:500] if self.reason else self.state


def socket_prefix(registry: str) -> str:
    """The start of the socket names of all supervisors that use this registry."""
    return f"weft-status-{_digest(registry.replace('//localhost:', '//127.0.0.1:'))}-"


def socket_address(registry: str, service: str, instance_id: str) -> bytes:
    """Returns the abstract socket address at which this instance's supervisor serves its status.

    The address names the service and the instance, so that doctor can identify a frozen supervisor.
    """
    name = f"\0{socket_prefix(registry)}{_digest(instance_id)}/{service}/{instance_id}"
    return name.encode(errors="replace")[:ADDRESS_BYTES_MAX]


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:8]


async def serve(address: bytes, current: Callable[[], Status]) -> None:
    """Sends each client the status as JSON, until it is cancelled. Returns if it cannot listen."""
    with socket.socket(socket.AF_UNIX) as listener:
        try:
            listener.bind(address)
            listener.listen()
        except OSError:  # a sandbox forbids it; the instance serves all the same
            return
        listener.setblocking(False)
        while True:
            try:
                client, _ = await asyncio.get_running_loop().sock_accept(listener)
            except OSError:
                await asyncio.sleep(RETRY_DELAY_S)
                continue
            with client, contextlib.suppress(OSError):
                client.send(msgspec.json.encode(current()))
            await asyncio.sleep(0)  # a waiting client is accepted without a pause
