"""Spellings of URL paths: in route and intention matches, and in servlet containers such as Tomcat."""

from urllib.parse import quote

_VISIBLE = "".join(map(chr, range(0x21, 0x7F)))

PARAMETERS = r"(?:;[^/?]*)?(/)(?:;[^/?]*/)*|;[^/?]*|\?.*"
"""A regex that strips a path's `;parameters`, parameter-only segments and query, if each match is replaced by
its first group: `/;/admin;a/x?q` becomes `/admin/x`. Python and RE2 read it alike."""

SLASH = "(?:/|%2[Ff]|%5[Cc])"
"""Spellings that some applications read as `/`."""
ODD_SLASH = "//|%2[Ff]|%5[Cc]"
"""Doubled and escaped slashes, which the KeepSlashes setting lets through."""
HIDDEN_SEGMENT = rf"{SLASH}\.\.?(?:{SLASH}|;|%3[Bb]|$)|;[^/]*%(?:2[Ff]|5[Cc])"
"""Matches a dot segment or a `;parameter` that only an escaped slash delimits. Such a path is refused even
with KeepSlashes, because it could leave the prefix that an intention allows. Plain dot segments are resolved
before this test."""

AUTHORIZER_PAGES = (
    r"(?i:(?:/oauth2|/actuator|/-)?/(?:ping|ready|readyz|livez|health|healthy|healthz|healthcheck|metrics)"
    r"(?:/(?:live|liveness|ready|readiness))?/?(?:;.*)?|/robots\.txt|/oauth2/(?:sign_in|static/.*))"
)
"""Matches the whole paths at which authorisers commonly serve a page of their own, with 200 for anybody.
Envoy's HTTP protocol cannot tell that from an allow."""


def encode_path(path: str) -> str:
    """Percent-encodes spaces and non-ASCII characters (RFC 3986 section 2.1)."""
    return quote(path, safe=_VISIBLE)
