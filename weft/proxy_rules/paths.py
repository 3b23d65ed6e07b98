"""How a rule spells a path, and how servlet containers such as Tomcat read it."""

from urllib.parse import quote

_VISIBLE = "".join(map(chr, range(0x21, 0x7F)))

PARAMETERS = r"(?:;[^/?]*)?(/)(?:;[^/?]*/)*|;[^/?]*|\?.*"
"""Replace each match by its first group. That drops the parameters, segments that have nothing else, and
the query: `/;/admin;a/x?q` becomes `/admin/x`. Python and RE2 read this pattern alike."""


def sendable_path(path: str) -> str:
    """With escapes for spaces and for what is not ASCII (RFC 3986 section 2.1)."""
    return quote(path, safe=_VISIBLE)
