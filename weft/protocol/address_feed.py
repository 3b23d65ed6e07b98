"""The message in which a sidecar lists the instance addresses that its transparent proxy intercepts. Sans-IO.

It goes to the holder, the process that keeps the nftables rules loaded. The holder listens, and the sidecar
sends a line of JSON with all addresses whenever they change. The two may be of different versions.
"""

from collections.abc import Iterable

import msgspec

LINE_BYTES_MAX = 4 * 1024 * 1024  # twice what the servers send one proxy


class _Message(msgspec.Struct):
    addresses: list[str]


def feed_socket(redirect_port: int) -> bytes:
    """Returns the holder's abstract address."""
    return f"\0weft-redirect-{redirect_port}".encode()


def encode_addresses(addresses: Iterable[str]) -> bytes:
    return msgspec.json.encode(_Message(list(addresses))) + b"\n"


def decode_addresses(line: bytes) -> list[str]:
    """Raises msgspec.DecodeError."""
    return msgspec.json.decode(line, type=_Message).addresses
