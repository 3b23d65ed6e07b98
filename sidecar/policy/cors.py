"""The server's side of CORS, as the Fetch standard defines it. The browser enforces the result. Sans-IO."""

import re

from ..config.ingress import Cors
from ..h2.block import Field, Head
from .direct_responses import Answer, fixed
from .local_replies import Response

PREFIX = b"access-control-"
ORIGIN = b"origin"
METHOD = PREFIX + b"request-method"
HEADERS = PREFIX + b"request-headers"
READS = frozenset((ORIGIN, METHOD, HEADERS))
REFUSED = "cors_refused"
_ANY = "*"
_is_method = re.compile(rb"(?!CONNECT)[A-Za-z_-]{1,32}").fullmatch
_are_labels = re.compile(r"[a-z0-9_-][a-z0-9_.-]{0,252}").fullmatch


def preflight_method(head: Head) -> bytes:
    """The method that a preflight asks about, or b"" for any other request."""
    method = head.method == b"OPTIONS" and head.value(ORIGIN) and head.value(METHOD)
    return method if method and _is_method(method) else b""


def _text_of(head: Head, name: bytes) -> str:
    return (head.value(name) or b"").decode("latin-1")


def allows_origin(cors: Cors, head: Head) -> bool:
    origin = _text_of(head, ORIGIN)
    return bool(origin) and any(_matches_origin(pattern, origin) for pattern in cors.origins)


def _matches_origin(pattern: str, origin: str) -> bool:
    first, star, last = pattern.partition(_ANY)
    if not star or not first:
        return pattern in (_ANY, origin)
    between = origin[len(first) : -len(last)]
    return origin == first + between + last and bool(_are_labels(between))


def response_fields(cors: Cors, head: Head) -> tuple[Field, ...]:
    """The fields that replace the application's own CORS fields."""
    if not allows_origin(cors, head):
        return ((b"vary", ORIGIN),)
    exposed = {"expose-headers": ", ".join(cors.exposed_headers)}
    return (b"vary", ORIGIN), *_allow_headers(cors, head, exposed)


def preflight(cors: Cors, head: Head) -> Answer:
    method = preflight_method(head).decode()
    vary = (b"vary", b", ".join(sorted(READS)))
    if not allows_origin(cors, head) or not {_ANY, method}.intersection(cors.methods):
        return fixed(REFUSED, Response(403, (vary,)))
    # A browser takes `*` literally if it sends cookies, so the answer repeats what it has asked for.
    asked = _text_of(head, HEADERS)
    grants = {
        "allow-methods": method if _ANY in cors.methods else ", ".join(cors.methods),
        "allow-headers": asked.strip() if _ANY in cors.headers else ", ".join(cors.headers),
        "max-age": str(cors.max_age_s or ""),
    }
    return fixed("preflight", Response(204, (vary, *_allow_headers(cors, head, grants))))


def _allow_headers(cors: Cors, head: Head, grants: dict[str, str]) -> list[Field]:
    origin = _ANY if _ANY in cors.origins else _text_of(head, ORIGIN)
    grants = {"allow-origin": origin, "allow-credentials": "true" * cors.credentials, **grants}
    return [(PREFIX + name.encode(), value.encode("latin-1")) for name, value in grants.items() if value]
