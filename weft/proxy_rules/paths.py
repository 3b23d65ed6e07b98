"""How a rule spells a path, and how servlet containers such as Tomcat read it."""

from urllib.parse import quote

_VISIBLE = "".join(map(chr, range(0x21, 0x7F)))

PARAMETERS = r"(?:;[^/?]*)?(/)(?:;[^/?]*/)*|;[^/?]*|\?.*"
"""Replace each match by its first group. That drops the parameters, segments that have nothing else, and
the query: `/;/admin;a/x?q` becomes `/admin/x`. Python and RE2 read this pattern alike."""

SLASH = "(?:/|%2[Ff]|%5[Cc])"
"""What some application reads as `/`."""
ODD_SLASH = "//|%2[Ff]|%5[Cc]"
"""What KeepSlashes lets through."""
HIDDEN_SEGMENT = rf"{SLASH}\.\.?(?:{SLASH}|;|%3[Bb]|$)|;[^/]*%(?:2[Ff]|5[Cc])"
"""What it still refuses, once plain dot segments are followed: a dot segment or the end of a parameter that
only an escaped slash marks. Such a path could leave the prefix that a rule allows."""


def sendable_path(path: str) -> str:
    """With escapes for spaces and for what is not ASCII (RFC 3986 section 2.1)."""
    return quote(path, safe=_VISIBLE)
