"""Identifies the machine that an agent runs on, and stores the result in `place.json`.

The holder id (`identity/lease_holders.py`) has two digests. A copy of the data directory changes both.

- The first covers the directory and the kernel's boot id, so it survives a recreated container.
  Two containers cannot use this digest at once, because the agent locks the directory.
- The second covers the directory, the machine and its addresses, so it survives a reboot.
"""

import hashlib
import socket
from contextlib import suppress
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path

import orjson

from weft.kernel.errors import WeftError
from weft.kernel.files import read_private
from weft.kernel.saver import saver_of

from ...host import machine_id
from ...identity.lease_holders import is_same_machine

FILE = "place.json"
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
DIGEST_CHARS = 16


@dataclass(frozen=True, slots=True)
class SavedIdentity:
    seat: str = ""  # the last holder id that the servers accepted
    was_seated: bool = False  # the servers have written a holder id to their log
    address: str = ""  # the node's last address
    # The machine's addresses, as of their last change while the agent ran. They distinguish a running VM from
    # its clone, which has the same boot id.
    moves: str = ""
    clone_of: str = ""  # the original machine's address, once the servers have refused this one as a clone
    clone_token: str = ""  # the id of the join token that this copy had when it was refused


class MachineIdentity:
    """Computes and stores the holder id, which identifies this machine to the servers. `is_confirmed` is True
    while the servers accept the id. The caller must have locked `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.saved = _read(directory / FILE)
        self.holder_id = ""
        self.is_confirmed = False

    @property
    def may_be_clone(self) -> bool:
        """Whether the data directory may have been copied from a machine whose agent still runs."""
        return bool(self.saved.clone_of) or not self.is_confirmed

    def compute_holder_id(self, addresses: tuple[str, ...], *, has_moved: bool = False) -> None:
        """Computes the holder id. `has_moved` means that `addresses` changed while the agent ran."""
        if has_moved:
            self._save(moves=" ".join(addresses))
        stat = self._directory.stat()
        running = _digest(_boot_id(), stat.st_dev, stat.st_ino, self.saved.moves)
        lasting = _digest(machine_id(), socket.gethostname(), stat.st_ino, *addresses)
        self.holder_id = f"{running}.{lasting}"
        self.is_confirmed = not self.saved.clone_of and is_same_machine(self.saved.seat, self.holder_id)

    def confirm(self, *, is_logged: bool = False) -> None:
        self.is_confirmed = True
        was_seated = is_logged or self.saved.was_seated
        self._save(seat=self.holder_id, was_seated=was_seated, clone_of="", clone_token="")

    def mark_unconfirmed(self) -> None:
        """Records that the servers know another machine as the node's lease holder."""
        self.is_confirmed = False
        self._save(seat="")

    def mark_as_clone(self, original: str, token_id: str) -> None:
        """Marks this machine as a clone on disk, so it never takes the node while the original is off."""
        self.is_confirmed = False
        self._save(seat="", clone_of=original, clone_token=token_id)

    def save_address(self, address: str) -> None:
        self._save(address=address)

    def _save(self, **changes: str | bool) -> None:
        wanted = replace(self.saved, **changes)  # type: ignore[arg-type]  # the callers are all above
        if wanted != self.saved:
            self.saved = wanted
            saver_of(self._directory).save(self._directory / FILE, orjson.dumps(asdict(wanted)))


def _read(path: Path) -> SavedIdentity:
    """Reads this machine's saved identity, or returns defaults if the file is unreadable.

    The servers then decide again which machine holds the node's lease.
    """
    with suppress(WeftError, ValueError, AttributeError):
        document = orjson.loads(read_private(path, "place"))
        valid = (
            field
            for field in fields(SavedIdentity)
            if isinstance(document.get(field.name), type(field.default))
        )
        return SavedIdentity(**{field.name: document[field.name] for field in valid})
    return SavedIdentity()


def _boot_id() -> str:
    try:
        return BOOT_ID.read_text()
    except OSError:
        return f"{machine_id()} {socket.gethostname()}"


def _digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:DIGEST_CHARS]
