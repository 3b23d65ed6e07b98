"""The address from which this machine reaches its servers. Nothing is sent."""

import errno
import ipaddress
import socket
from collections.abc import Iterable
from urllib.parse import urlsplit

from .errors import ConfigError


def own_address(servers: Iterable[str], current: str = "") -> str:
    """`current` while it leads to any of the servers; else the address towards the first that has a route.

    It blocks while names are resolved. Raises ConfigError.
    """
    servers = tuple(servers)
    found: dict[str, str | OSError] = {}
    for server in sorted(servers, key=lambda it: not _is_ip(_split(it)[0])) if current else servers:
        found[server] = address = _towards(server)
        if isinstance(address, str) and current in ("", address):
            return address
    for server in servers:
        if isinstance(address := found[server], str):
            return address
    error = found[servers[0]]
    raise ConfigError(
        f"--server {servers[0]}: no way there ({getattr(error, 'strerror', '') or error}): give this "
        "machine's address with --advertise"
    )


def is_own(address: str) -> bool:
    """Whether this machine has the address now. A name counts as its own."""
    if not _is_ip(address):
        return True
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def has_moved(address: str, server: str) -> bool:
    """Whether this machine has lost `address`, and reaches `server` from another.

    A connection from the old address is dead then. Without a new one it may only be interrupted.
    """
    return not is_own(address) and isinstance(_towards(server), str)


def _is_ip(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def _split(server: str) -> tuple[str, int | None]:
    parts = urlsplit(server if "://" in server else f"https://{server}")
    return parts.hostname or "", parts.port


def _towards(server: str) -> str | OSError:
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(*_split(server), type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind, protocol) as probe:
            probe.connect(address)
            return str(probe.getsockname()[0])
    except OSError as error:
        return error
