"""Picks free ports, keeps other instances away from them, and picks the same ones at the next start."""

import contextlib
import errno
import os
import socket
import zlib
from collections.abc import Callable, Collection
from itertools import chain
from pathlib import Path

import msgspec

from weft.identity.credential import SUPERVISED_FILE
from weft.kernel.errors import EnvironmentProblem
from weft.kernel.files import write_private

from .local_lock import KEPT, lock

# Above the ports that Linux gives to outgoing connections by default. So none of those takes a picked port
# before the application listens.
PORTS = range(61_000, 65_536)
FILE_NAME = "ports.json"
FILE_BYTES_MAX = 1024 * 1024


class _Saved(msgspec.Struct):
    version: int
    ports: dict[str, int]  # by variable


def pick_all(
    service: str, names: list[str], given: Collection[object], state_dir: Path | None
) -> dict[str, int]:
    """Reserves a port outside `given` for each variable in `names`, and saves the choice in `state_dir`.

    It prefers the ports of the last run, since the configuration that is saved in `state_dir` has them.
    """
    if state_dir and not _hold(f"ports of {os.path.realpath(state_dir)}"):
        state_dir = None  # it is another instance's
    saved = _load(state_dir) if state_dir else {}
    ports = {name: saved[name] for name in names if name in saved and _reserve(saved[name], given)}
    ports |= {name: pick_port(f"{service} {name}", given) for name in names if name not in ports}
    if state_dir and ports != saved:
        # The supervisor reports a state directory that cannot be used.
        with contextlib.suppress(OSError, EnvironmentProblem):
            state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            if any(saved.get(name, port) != port for name, port in ports.items()):
                # The saved configuration has another program's port. Make the start wait for the registry.
                (state_dir / SUPERVISED_FILE).unlink(missing_ok=True)
            write_private(state_dir / FILE_NAME, msgspec.json.encode(_Saved(1, ports)))
    return ports


def _load(state_dir: Path) -> dict[str, int]:
    with contextlib.suppress(OSError, msgspec.DecodeError), (state_dir / FILE_NAME).open("rb") as file:
        saved = msgspec.json.decode(file.read(FILE_BYTES_MAX), type=_Saved)
        return {name: port for name, port in saved.ports.items() if saved.version == 1 and port in PORTS}
    return {}


def pick_port(purpose: str, given: Collection[object]) -> int:
    """Reserves and returns a free port that is not in `given`. Raises EnvironmentProblem.

    The search begins at a hash of `purpose`. So a service usually gets its ports and its id back, and a port
    that has just become free rarely goes to another service.
    """
    first = PORTS.index(first_choice(purpose))
    for port in chain(PORTS[first:], PORTS[:first]):
        if _reserve(port, given):
            return port
    raise EnvironmentProblem(f"no port from {PORTS[0]} to {PORTS[-1]} is free; give numbers instead of env:")


def release_port(port: int) -> None:
    """Ends the reservation of a port, if this process has one."""
    if (descriptor := KEPT.pop(_lock_name(port), None)) is not None:
        os.close(descriptor)


def first_choice(purpose: str) -> int:
    return PORTS[zlib.crc32(purpose.encode(errors="replace")) % len(PORTS)]


def _reserve(port: int, given: Collection[object]) -> bool:
    """Locks the port if it is free and not in `given`, and returns whether it did.

    The lock keeps other instances away while nothing listens on the port.
    """
    # Lock first, because a probe of another instance's port could make its application fail to bind.
    return port not in given and _hold(_lock_name(port), lambda: _is_free(port))


def _lock_name(port: int) -> str:
    return f"picked port {port}"


def _hold(name: str, condition: Callable[[], bool] = lambda: True) -> bool:
    """Takes the lock `name`, and keeps it until exit if `condition` is then true.

    Returns whether the lock is kept.
    """
    if (held := lock(name)) is None:
        return False
    with held:
        if is_kept := condition():
            KEPT[name] = held.detach()
    return is_kept


def _is_free(port: int) -> bool:
    """Whether the port is free on all addresses, because the application may bind any of them."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            with socket.socket(family) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignores closed connections
                probe.bind(("", port))
        except OSError as error:
            if family == socket.AF_INET or error.errno == errno.EADDRINUSE:  # the machine may lack IPv6
                return False
    return True
