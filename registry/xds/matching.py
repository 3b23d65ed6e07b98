"""The conditions of an `HttpMatch` as xDS matchers.

Plain matchers are preferred to patterns, because gRPC for Node never frees a compiled pattern.
"""

import re
from collections.abc import Iterator
from urllib.parse import quote, unquote

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3.matcher_pb2 import RegexMatcher, StringMatcher
from weft.pb.vendor.envoy.v3.route_pb2 import HeaderMatcher
from weft.protocol.data_planes import Plane
from weft.proxy_rules.paths import SLASH, encode_path

_SPECIAL = re.compile(r"[\\.+*?()|\[\]{}^$]")
_NOT_PORTABLE = re.compile(r"\\[CQ]")  # Go and Java lack \C, and Node escapes the text after \Q
_TOKEN = re.compile(
    # This line matches the regex syntax that stays unchanged.
    r"\\Q.*?\\E|\\[pPx]\{.*?\}|\[\^?\]?(?:\[:\^?\w+:\]|\\.|[^\]])*\]|\(\?.*?[:)>]|\{[\d,]+\}"
    r"|\\(?P<special>[^\w./~-])|\\.|(?P<plain>[^\w./~+*?()|^$-]|[^\0-\x7f])",
    re.DOTALL,
)
_SLASH_OR_TOKEN = re.compile(rf"(?P<slash>\\?/)|{_TOKEN.pattern}", re.DOTALL)
_TRANSPORT_HEADERS = ("host", "te", "content-type")


def regex(pattern: str) -> StringMatcher:
    """Returns a whole-text matcher. The pattern is grouped, because gRPC for Node only adds `^` and `$`."""
    return StringMatcher(safe_regex=RegexMatcher(regex=f"(?:{pattern})"))


def escape_regex(text: str, *, ignore_case: bool = False) -> str:
    escaped = _SPECIAL.sub(r"\\\g<0>", text)
    return f"(?i:{escaped})" if ignore_case else escaped


def close_quote(pattern: str) -> str:
    r"""Closes an open \Q in a user's pattern, so that more syntax can follow."""
    tokens = re.findall(r"\\Q.*?(?:\\E|\Z)|\\.", pattern, re.DOTALL)
    is_open = tokens and tokens[-1].startswith(r"\Q") and not tokens[-1].endswith(r"\E")
    return pattern + r"\E" if is_open else pattern


def supports_regex(plane: Plane, pattern: str) -> bool:
    """Whether the data plane interprets the regular expression as RE2 does."""
    return plane is Plane.ENVOY or not _NOT_PORTABLE.search(pattern)


def can_match_header(plane: Plane, name: str) -> bool:
    """Whether the data plane can match on this header. gRPC hides some headers (gRFC A28, A41)."""
    return plane is Plane.ENVOY or not (
        name.startswith("grpc-") or name.endswith("-bin") or name in _TRANSPORT_HEADERS
    )


def can_match_grpc(match: pb.HttpMatch) -> bool:
    """Whether a gRPC call, which is always a POST without a query, can satisfy the match."""
    return not match.query and (not match.methods or "POST" in map(str.upper, match.methods))


def path_matcher(plane: Plane, match: pb.HttpMatch) -> StringMatcher | None:
    """Matches the path without its query. Returns None if every path matches."""
    service = match.grpc_service
    method = match.grpc_method
    if service and method:
        return StringMatcher(exact=f"/{service}/{method}")
    if service and plane is not Plane.ENVOY:  # a prefix suffices: a gRPC path is /service/method
        return StringMatcher(prefix=f"/{service}/")
    if service or method:
        return regex(f"/{escape_regex(service) or '.*'}/{escape_regex(method) or '[^/]*'}")
    if match.path_exact:
        return StringMatcher(exact=encode_path(match.path_exact), ignore_case=match.case_insensitive)
    if match.path_prefix:
        return StringMatcher(prefix=encode_path(match.path_prefix), ignore_case=match.case_insensitive)
    return regex(close_quote(match.path_regex)) if match.path_regex else None


def decoded_path_matcher(match: pb.HttpMatch, *, keep_slashes: bool = False) -> StringMatcher | None:
    """Matches the percent-decoded path, as an application reads it. Returns None if `path_matcher` suffices.

    Envoy cannot decode the path, so the pattern accepts both spellings of each literal character.
    With `keep_slashes`, a slash also matches repeated and escaped slashes.
    """

    def both(token: re.Match[str]) -> str:
        if token["slash"]:
            return f"(?:{SLASH}+)" if keep_slashes else token[0]
        char = token["special"] or token["plain"]
        return f"(?:{token[0]}|(?i:{quote(char, safe='')}))" if char else token[0]

    text = match.path_exact or match.path_prefix
    pattern = close_quote(match.path_regex) or escape_regex(unquote(text), ignore_case=match.case_insensitive)
    expanded = _SLASH_OR_TOKEN.sub(both, pattern)
    return (
        regex(expanded + (".*" if match.path_prefix else "")) if expanded != pattern or "%" in text else None
    )


def value_matcher(match: pb.HeaderMatch) -> StringMatcher:
    """Returns a matcher for the header's value. The caller must apply `match.invert`."""
    kind = match.WhichOneof("kind")
    if kind == "regex":
        return regex(close_quote(match.regex))
    return StringMatcher(ignore_case=match.ignore_case, **{str(kind): getattr(match, str(kind))})


def header(name: str, value: StringMatcher | None = None, *, invert: bool = False) -> HeaderMatcher:
    """Returns a header matcher. If `value` is None, it tests only that the header is present."""
    name = ":authority" if name == "host" else name
    if value is None:
        return HeaderMatcher(name=name, present_match=True, invert_match=invert)
    return HeaderMatcher(name=name, string_match=value, invert_match=invert)


def header_matchers(match: pb.HttpMatch) -> Iterator[HeaderMatcher]:
    for term in match.headers:
        # Require the header too: data planes disagree on whether an inverted match accepts its absence.
        if term.invert and not term.present:
            yield header(term.name)
        yield header(term.name, None if term.present else value_matcher(term), invert=term.invert)


def method_matcher(match: pb.HttpMatch, *, ignore_case: bool = False) -> HeaderMatcher:
    names = (escape_regex(method.upper(), ignore_case=ignore_case) for method in match.methods)
    return header(":method", regex("|".join(names)))
