"""Decodes the JSON of a request's body, within limits. Sans-IO."""

from itertools import chain

import orjson

from ..kernel.errors import ConfigError, UsageError
from ..kernel.text import body_as_utf8

DEPTH_MAX = 16  # the deepest nesting of objects and lists; service definitions need 5
LIST_ITEMS_MAX = 1024  # items in one list, such as the checks or upstreams of a service
TEXT_CHARS_MAX = 8192  # per string, such as a URL or a header value; the catalog limits names further
VALUES_MAX = 32_768  # JSON values in one body; a transaction of 128 large services has 20,000
_PARENTS = (dict, list)
INTEGER_MAX = 2**63 - 1


class Undecodable(UsageError):
    """Expected. Not JSON, a wrong type, or a field that does not exist."""


def decode_object(body: bytes) -> dict[str, object]:
    """The JSON object of a body. Raises Undecodable."""
    value = decode_json(body)
    if not isinstance(value, dict):
        raise Undecodable("the body must be a JSON object")
    return value


def decode_json(body: bytes) -> object:
    """Parses a JSON body. Raises Undecodable. This runs before authorisation, so it must stay cheap."""
    try:
        text = body_as_utf8(body)
        if len(text) > VALUES_MAX and _count_values(text) > VALUES_MAX:
            raise Undecodable(f"the body has more than {VALUES_MAX} JSON values")
        value = orjson.loads(text)
    except (orjson.JSONDecodeError, ConfigError) as error:
        raise Undecodable(str(error)) from None
    if text.count(b"{") + text.count(b"[") >= DEPTH_MAX:
        _check_depth(value)
    return value


def _count_values(text: bytes) -> int:
    """Estimates the number of JSON values without parsing, by counting commas and opening brackets outside of
    strings. The count may stop early once it is above VALUES_MAX."""
    unescaped = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    # A key and its value have at most four quotes, so this many splits are enough to reach the limit.
    outside = b"".join(unescaped.split(b'"', 4 * VALUES_MAX)[::2])
    return sum(map(outside.count, (b",", b"[", b"{")))


def _check_depth(value: object) -> None:
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        parents = (
            parent.values() if isinstance(parent, dict) else parent
            for parent in level
            if isinstance(parent, _PARENTS)
        )
        if not (level := list(chain.from_iterable(parents))):
            return
    raise Undecodable(f"the body is nested more than {DEPTH_MAX} levels deep")
