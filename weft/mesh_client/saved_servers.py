"""The files in which a process keeps the servers and the roots that it has learned, for its next start.

The first line is a digest of what the process was started with, such as its credential. Addresses follow, one
in each line, or roots as PEM. A file does not count for a process that is started with something else,
because that is newer than the file, and may belong to another cluster.
"""

import hashlib
from collections.abc import Sequence
from pathlib import Path

from ..identity.credential import is_server_address
from ..kernel.errors import ConfigError
from ..kernel.files import read_private

SERVERS_FILE = "servers"
ROOTS_FILE = "server-roots"


def encode_servers(started_with: str, addresses: Sequence[str]) -> bytes:
    return "".join(f"{line}\n" for line in (_digest(started_with), *addresses)).encode()


def load_servers(directory: Path, started_with: str) -> tuple[str, ...]:
    """Returns the saved addresses, or () if the file is missing, unusable or was saved for something else."""
    return tuple(filter(is_server_address, _load(directory / SERVERS_FILE, started_with).split("\n")))


def encode_roots(started_with: str, pem: str) -> bytes:
    return f"{_digest(started_with)}\n{pem}".encode()


def load_roots(directory: Path, started_with: str) -> str:
    """Returns the saved roots, or "" like `load_servers`."""
    return _load(directory / ROOTS_FILE, started_with)


def _load(path: Path, started_with: str) -> str:
    try:
        content = read_private(path, "server list")
    except ConfigError:
        return ""
    digest, _, rest = content.decode(errors="replace").partition("\n")
    return rest if digest == _digest(started_with) else ""


def _digest(started_with: str) -> str:
    return hashlib.sha256(f"servers of {started_with}".encode()).hexdigest()
