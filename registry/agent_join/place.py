"""Where an agent runs, and what it remembers of that in `place.json`.

Its seat (`registry/identity/seats.py`) has two digests, and a copy of the data directory changes both:

- the directory under this boot of this kernel. A new container shares it; the lock allows only one agent.
- the directory on this machine at this address, which outlasts a reboot.
"""

import hashlib
import socket
from contextlib import suppress
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path

import orjson
import structlog

from weft.kernel.errors import WeftError
from weft.kernel.files import read_private, write_private

from ..host import machine_id
from ..identity.seats import is_same_seat

log = structlog.get_logger(__name__)

FILE = "place.json"
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
DIGEST_CHARS = 16


@dataclass(frozen=True, slots=True)
class Remembered:
    """The content of the file."""

    seat: str = ""  # the last one that servers have accepted
    was_seated: bool = False  # those servers wrote it to their log
    address: str = ""  # the node's last one
    moves: str = ""  # the last address that it got while running: a copy of its memory has the same boot
    clone_of: str = ""  # the address of the original, once servers have refused this copy
    clone_token: str = ""  # id of the join token that was copied with it


class Place:
    """Of a locked data directory. `is_confirmed` while servers are known to accept this seat."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.known = _read(directory / FILE)
        self.seat = ""
        self.is_confirmed = False

    @property
    def is_copy(self) -> bool:
        """Whether the directory may come from a machine that still uses it."""
        return bool(self.known.clone_of) or not self.is_confirmed

    def settle(self, addresses: tuple[str, ...], *, has_moved: bool = False) -> None:
        """Computes the seat. `addresses` are this machine's; `has_moved`: they changed while it ran."""
        if has_moved:
            self._keep(moves=" ".join(addresses))
        found = self._directory.stat()
        running = _digest(_boot_id(), found.st_dev, found.st_ino, self.known.moves)
        lasting = _digest(machine_id(), socket.gethostname(), found.st_ino, *addresses)
        self.seat = f"{running}.{lasting}"
        self.is_confirmed = not self.known.clone_of and is_same_seat(self.known.seat, self.seat)

    def confirm(self, *, is_seated: bool = False) -> None:
        self.is_confirmed = True
        was_seated = is_seated or self.known.was_seated
        self._keep(seat=self.seat, was_seated=was_seated, clone_of="", clone_token="")

    def doubt(self) -> None:
        """The servers know the node at another seat."""
        self.is_confirmed = False
        self._keep(seat="")

    def refuse(self, original: str, token_id: str) -> None:
        """Lasts over restarts, or the clone would take the node whenever the original is off."""
        self.is_confirmed = False
        self._keep(seat="", clone_of=original, clone_token=token_id)

    def keep_address(self, address: str) -> None:
        self._keep(address=address)

    def _keep(self, **changes: str | bool) -> None:
        """A full disk must not cost the lease, so a failure is only logged."""
        wanted = replace(self.known, **changes)  # type: ignore[arg-type]  # the callers are all above
        if wanted != self.known:
            self.known = wanted
            try:
                write_private(self._directory / FILE, orjson.dumps(asdict(wanted)))
            except WeftError as error:
                log.warning("the agent's place is not saved", reason=str(error))


def _read(path: Path) -> Remembered:
    """Without a readable file, the servers decide anew."""
    with suppress(WeftError, ValueError, AttributeError):
        found = orjson.loads(read_private(path, "place"))
        kept = (it for it in fields(Remembered) if isinstance(found.get(it.name), type(it.default)))
        return Remembered(**{it.name: found[it.name] for it in kept})
    return Remembered()


def _boot_id() -> str:
    try:
        return BOOT_ID.read_text()
    except OSError:
        return f"{machine_id()} {socket.gethostname()}"


def _digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:DIGEST_CHARS]
