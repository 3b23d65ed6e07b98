"""How a rule spells a path, and how servlet containers such as Tomcat read it."""

from urllib.parse import quote

_VISIBLE = "".join(map(chr, range(0x21, 0x7F)))

PARAMETERS = r"(?:;[^/?]*)?(/)(?:;[^/?]*/)*|;[^/?]*|\?.*"
"""Replace each match by its first group. That drops the parameters, segments that have nothing else, and
the query: `/;/admin;a/x?q` becomes `/admin/x`. Python and RE2 read this pattern alike."""

SLASH = "(?:/|%2[Ff]|%5[Cc])"
"""Spellings that some applications read as `/`."""
ODD_SLASH = "//|%2[Ff]|%5[Cc]"
"""The spellings that KeepSlashes lets through."""
HIDDEN_SEGMENT = rf"{SLASH}\.\.?(?:{SLASH}|;|%3[Bb]|$)|;[^/]*%(?:2[Ff]|5[Cc])"
"""KeepSlashes still refuses these: a dot segment or a parameter that only an escaped slash delimits. Such a
path could leave the prefix that a rule allows. Plain dot segments are resolved before this test."""


def sendable_path(path: str) -> str:
    """Percent-encodes spaces and non-ASCII characters (RFC 3986 section 2.1)."""
    return quote(path, safe=_VISIBLE)
