"""The settings of the API's listeners without TLS, for servers and agents."""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class SocketSettings:
    """A Unix socket. A `user` or `group` of -1 leaves that part of the ownership unchanged."""

    path: Path
    mode: int = 0o660
    user: int = -1
    group: int = -1


@dataclass(frozen=True, slots=True)
class ListenerSettings:
    """The API's listeners without TLS, besides loopback."""

    plain: tuple[tuple[str, int], ...] = ()  # IP addresses with their ports
    plain_hosts: tuple[str, ...] = ()  # the host names that callers use, in lower case
    socket: SocketSettings | None = None
