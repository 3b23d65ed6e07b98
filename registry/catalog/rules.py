"""Validation rules that several tables share. Every error names the field and the fix.

Messages name fields as Consul's HTTP API does. All servers must reach the same result, so a rule may look
only at its arguments.
"""

import re
from collections.abc import Mapping

from weft.kernel.addresses import is_ip

from ..errors import InvalidCommand
from . import limits

NAME = re.compile(rf"(?!\.{{1,2}}$)[A-Za-z0-9._-]{{1,{limits.NAME_CHARS_MAX}}}")
_HOST = re.compile(rf"[A-Za-z0-9]([A-Za-z0-9_.-]{{0,{limits.ADDRESS_CHARS_MAX - 2}}}[A-Za-z0-9])?")
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
META_KEY = re.compile(rf"[A-Za-z0-9_-]{{1,{limits.META_KEY_CHARS_MAX}}}")
_PORT_MAX = 65_535
WILDCARDS = ("0.0.0.0", "::")


def refuse_unless(condition: object, message: str) -> None:
    """Raises InvalidCommand unless the condition holds. A hot path uses `if` and `raise`, to avoid
    formatting the message on success."""
    if not condition:
        raise InvalidCommand(message)


def check_name(field: str, value: str) -> None:
    """Validates a name that ends up in a SPIFFE id or an instance key."""
    if not NAME.fullmatch(value):
        raise InvalidCommand(
            f"{field} {value[:64]!r}: use 1 to {limits.NAME_CHARS_MAX} letters, digits, '.', '-', '_'"
        )


def check_label(field: str, value: str) -> None:
    """Validates an id or a name that only the catalog reads."""
    if not (value and value.isprintable() and len(value.encode()) <= limits.LABEL_BYTES_MAX):
        raise InvalidCommand(
            f"{field} {value[:64]!r}: use 1 to {limits.LABEL_BYTES_MAX} bytes of printable text"
        )


def check_uuid(field: str, value: str) -> None:
    refuse_unless(_UUID.fullmatch(value), f"{field} {value[:64]!r}: must be a lower-case UUID")


def check_port(field: str, value: int) -> None:
    if not 0 <= value <= _PORT_MAX:
        raise InvalidCommand(f"{field} {value}: must be from 0 to {_PORT_MAX}")


def check_address(field: str, value: str) -> None:
    """Accepts a host name, an IP address that others can reach, or an empty string."""
    if not value:
        return
    refuse_unless(value not in WILDCARDS, f"{field} {value!r}: others cannot reach it")
    refuse_unless(is_host(value), f"{field} {value[:64]!r}: must be a host name or an IP address")


def is_host(value: str) -> bool:
    """Whether a proxy can dial the address as it is written."""
    return bool(_HOST.fullmatch(value) or is_ip(value)) and value not in WILDCARDS


def host_in(address: str) -> str:
    """Returns the address without brackets or a final dot, or "" if no proxy can dial it, such as a URL."""
    host = address[1:-1] if address[:1] + address[-1:] == "[]" else address.removesuffix(".")
    return host if is_host(host) else ""


def check_listed_address(field: str, value: str) -> None:
    """Validates an address that is listed for clients, who may give it any form."""
    refuse_unless(
        value.isprintable() and len(value) <= limits.LISTED_ADDRESS_CHARS_MAX,
        f"{field} {value[:64]!r}: use at most {limits.LISTED_ADDRESS_CHARS_MAX} printable characters",
    )


def check_socket_path(field: str, value: str) -> None:
    if value:
        refuse_unless(
            value.startswith("/") and value.isprintable() and len(value.encode()) <= limits.PATH_BYTES_MAX,
            f"{field} {value[:64]!r}: must be an absolute path of at most {limits.PATH_BYTES_MAX} bytes",
        )


def check_length(field: str, value: str, maximum: int) -> None:
    if len(value) > maximum:
        raise InvalidCommand(f"{field}: longer than {maximum} characters")


def check_meta(field: str, pairs: Mapping[str, str], *, has_any_keys: bool = False) -> None:
    refuse_unless(len(pairs) <= limits.META_PAIRS_MAX, f"{field}: more than {limits.META_PAIRS_MAX} pairs")
    for key, value in pairs.items():
        if has_any_keys:
            check_label(f"{field} key", key)
        else:
            refuse_unless(META_KEY.fullmatch(key), f"{field} key {key[:64]!r}: use letters, digits, '-', '_'")
        check_length(f"{field}.{key}", value, limits.META_VALUE_CHARS_MAX)


def check_tagged_addresses(pairs: Mapping[str, tuple[str, int]]) -> None:
    refuse_unless(len(pairs) <= limits.META_PAIRS_MAX, "TaggedAddresses: too many")
    for key, (value, number) in pairs.items():
        check_label("TaggedAddresses", key)
        check_listed_address(f"TaggedAddresses.{key}", value)
        check_port(f"TaggedAddresses.{key}.Port", number)
