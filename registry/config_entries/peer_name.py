"""Validates the peer name in an intention, an upstream or a query."""

from .checks import SUBSET
from .errors import InvalidEntry

PEER_NAME = SUBSET  # a DNS label
PEER_NAME_HINT = "use up to 63 lower-case letters, digits and '-', as `weft peering status` shows it"


def check_peer_name(value: str, path: str) -> None:
    if not PEER_NAME.fullmatch(value):
        raise InvalidEntry(path, f"{value[:64]!r} is no peer name: {PEER_NAME_HINT}")
