"""Encodes and parses the hash-chained lines of an audit log. Sans-IO.

A line is one JSON object. It begins with its number (`seq`) and the previous line's hash (`prev`). It ends
with its own hash: SHA-256 over all bytes before `,"hash":`. To change, remove or insert a line, an attacker
must rewrite all later lines, which changes the head. The server's own log records heads for comparison.
"""

import hashlib
from dataclasses import dataclass

import orjson
from msgspec import Struct

from weft.kernel.timestamps import rfc3339

from .event import DETAIL_CHARS_MAX, DETAILS_MAX, Event
from .subjects import command_kind, extract_subjects

GENESIS = "0" * 64
"""The `prev` of the very first line."""

LINE_BYTES_MAX = 64 * 1024
"""The longest audit line. An event fits even if all its texts have the maximum length and need escaping."""

_HASH = b',"hash":"'
_TAIL_BYTES = len(_HASH) + 64 + len(b'"}')


class Head(Struct, frozen=True):
    """The newest line: its number and its hash."""

    seq: int = 0
    hash: str = GENESIS

    def __str__(self) -> str:
        return f"{self.seq}:{self.hash}"


def encode_line(event: Event, at_s: float, suppressed: int, head: Head) -> tuple[bytes, Head]:
    """Encodes `event` as the line after `head`. Returns the line, with its newline, and the new head. `at_s`
    is Unix time. `suppressed` counts the unlogged events that no line has counted yet."""
    fields: dict[str, object] = {
        "seq": head.seq + 1,
        "prev": head.hash,
        "time": rfc3339(at_s, "milliseconds"),
        "operation": _truncate(event.operation),
        "resource": _truncate(event.resource),
        "outcome": event.outcome.value,
        "accessor_id": _truncate(event.accessor_id),
        **({"actor": _truncate(event.actor)} if event.actor else {}),
        "source": _truncate(event.source),
        "index": event.index,
        "request_id": _truncate(event.request_id),
    }
    if event.reason:
        fields["reason"] = _truncate(event.reason)
    if event.command is not None and (kind := command_kind(event.command)):
        fields |= {"command": kind, "subjects": extract_subjects(event.command)}
    if event.detail:
        shown = list(event.detail.items())[:DETAILS_MAX]
        fields["detail"] = {
            _truncate(key): _truncate(value) if isinstance(value, str) else value for key, value in shown
        }
    if suppressed:
        fields["suppressed"] = suppressed
    body = orjson.dumps(fields)[:-1]
    digest = hashlib.sha256(body).hexdigest()
    return body + _HASH + digest.encode() + b'"}\n', Head(head.seq + 1, digest)


def _truncate(text: str) -> str:
    """Truncates the text. Lone surrogates, which a path may contain and JSON may not, become `?`."""
    text = text[:DETAIL_CHARS_MAX]
    return text if text.isascii() else text.encode("utf-8", "replace").decode()


@dataclass(frozen=True, slots=True)
class Line:
    """A parsed line's position in the chain. `has_valid_hash` means that its hash matches its content."""

    seq: int
    prev: str
    hash: str
    has_valid_hash: bool


def parse_line(line: bytes) -> Line | None:
    """Parses a line without its newline. Returns None if it is not an audit line."""
    body = line[:-_TAIL_BYTES]
    end = line[-_TAIL_BYTES:]
    if len(line) > LINE_BYTES_MAX or not end.startswith(_HASH) or not end.endswith(b'"}'):
        return None
    try:
        fields = orjson.loads(body + b"}")
        digest = end[len(_HASH) : -2].decode("ascii")
    except ValueError:
        return None
    seq, prev = (fields.get("seq"), fields.get("prev")) if isinstance(fields, dict) else (None, None)
    if type(seq) is not int or not isinstance(prev, str):
        return None
    return Line(seq, prev, digest, hashlib.sha256(body).hexdigest() == digest)
