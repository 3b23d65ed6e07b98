"""Escapes users' text for terminals and logs, so that it cannot add lines or move the cursor. Sans-IO."""

import json
import re

# Control characters, line separators, bidirectional controls, and surrogates from undecodable bytes.
_BEYOND_ASCII = r"\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
_IN_LINE = re.compile(rf"[\x00-\x1f{_BEYOND_ASCII}]")
_IN_TEXT = re.compile(rf"[\x00-\x08\x0b-\x1f{_BEYOND_ASCII}]")
_IN_JSON = re.compile(f"[{_BEYOND_ASCII}]")


def printable(text: str, *, keeps_lines: bool = False) -> str:
    r"""Replaces control characters with backslash escapes. `keeps_lines` leaves line feeds and tabs."""
    return (_IN_TEXT if keeps_lines else _IN_LINE).sub(lambda match: ascii(match[0])[1:-1], text)


def printable_json(document: bytes) -> str:
    """Escapes the control characters that JSON leaves unescaped. The document's value stays the same."""
    return _IN_JSON.sub(lambda match: json.dumps(match[0])[1:-1], document.decode())
