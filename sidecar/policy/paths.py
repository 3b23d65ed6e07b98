"""Normalises a path before authorisation, so that the sidecar and the application read it alike. Sans-IO.

As in RFC 3986 section 6.2.2, unreserved characters are unescaped, other escapes get upper-case digits, and
dot segments are resolved. If authorisation depends on the path, ambiguous forms are refused: escaped dots and
slashes, "//", backslashes, invalid escapes and unescaped non-ASCII bytes. The option KeepSlashes allows
escaped slashes and "//". Deny rules are then checked against each result of `slash_variants`.
"""

import re

from weft.proxy_rules.paths import HIDDEN_SEGMENT, ODD_SLASH, PARAMETERS, SLASH

from ..config.admission import EscapedSlashes, PathPolicy

_ESCAPE = re.compile(rb"%([0-9A-Fa-f]{2})?")
_UNRESERVED = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~")
_SLASHES = frozenset(b"/\\")
_NUL = 0
# Finds the characters that may need normalising. A path without them is left as it is.
_MARKS = re.compile(rb"%|//|/\.|\\|[\x80-\xff]").search
# A segment that says "." or "..", with at least one dot escaped.
_ESCAPED_DOTS = re.compile(rb"/(?:\.?%2[Ee]|%2[Ee]\.)(?:%2[Ee])?(?=/|$)").search
# Servers that support path parameters read "..;" as "..".
_DOTS_WITH_PARAMETER = re.compile(rb"/\.{1,2}(?:;|%3B)").search
_STEPS_UP = re.compile(rb"/(?:\.|%2e){2}(?=[/;\\]|%2f|%3b|%5c|$)", re.IGNORECASE).findall
_PARAMETERS = re.compile(PARAMETERS.encode())
_HIDDEN_SEGMENT = re.compile(HIDDEN_SEGMENT.encode()).search
_ODD_SLASH = re.compile(ODD_SLASH).search
_SLASH_RUNS = re.compile(f"{SLASH}+")
_AUTHORITY = re.compile(r"\A//+[^/]*")  # parsers of URLs take `//a/b` for the path `/b` of the host `a`
_REMEDY = "KeepSlashes in the service's service-defaults allows it"


class AmbiguousPath(ValueError):
    """Expected. The path can be read in two ways. The message gives the reason, but not the path."""


def normalize_path(target: bytes, policy: PathPolicy, strict: bool) -> bytes:
    """Normalises a `:path`, except its query. Raises AmbiguousPath.
    `strict` refuses ambiguous forms. Set it if the sidecar's decisions depend on the path."""
    if policy.disabled or (policy.keep_path and not strict) or not _MARKS(target):
        return target
    path, question, query = target.partition(b"?")
    if not _MARKS(path):
        return target
    if strict:
        _refuse_ambiguous(path, policy)
    path = _normalize_escapes(path, policy, strict)
    if strict and _DOTS_WITH_PARAMETER(path):
        raise AmbiguousPath("the path has a dot segment with a ';' parameter")
    if policy.merge_slashes and not policy.keep_slashes:
        path = re.sub(rb"/{2,}", b"/", path)
    path = _remove_dot_segments(path)
    if strict and policy.keep_slashes:
        refuse_hidden_segment(path)
    if policy.keep_path and path + question + query != target:
        raise AmbiguousPath("a rule needs the path normalised, but KeepPath forbids changing it")
    return path + question + query


def refuse_hidden_segment(path: bytes) -> None:
    """Raises AmbiguousPath if an escaped slash could hide a path segment. `path` must have no query."""
    if _HIDDEN_SEGMENT(path):
        raise AmbiguousPath("an escaped slash hides a dot segment or ends a path parameter")


def count_dotdot(target: bytes) -> int:
    """Counts the segments of a `:path` that some parser would read as ".."."""
    return len(_STEPS_UP(target.partition(b"?")[0]))


def slash_variants(path: str) -> tuple[str, ...]:
    """Returns each form in which a server might read a path with escaped slashes or "//".
    The path itself comes first. Returns () for any other path."""
    if not _ODD_SLASH(path):
        return ()
    whole = (path, _AUTHORITY.sub("", path) or "/")
    spellings = (
        spelling
        for variant in whole
        for spelling in (variant, re.sub("//+", "/", variant), _SLASH_RUNS.sub("/", variant))
    )
    return tuple(dict.fromkeys(spellings))


def without_parameters(target: bytes) -> bytes:
    """Strips the `;name=value` parameters from a `:path`, as a servlet container does."""
    path, question, query = target.partition(b"?")
    return _PARAMETERS.sub(rb"\1", path) + question + query if b";" in path else target


def _refuse_ambiguous(path: bytes, policy: PathPolicy) -> None:
    if _ESCAPED_DOTS(path):
        raise AmbiguousPath("the path has a percent-encoded dot segment")
    # The sidecar matches only the escaped form (RFC 3986, 2.1), but a server may accept raw bytes too.
    if not path.isascii():
        raise AmbiguousPath("the path has an unescaped non-ASCII byte")
    if b"\\" in path:
        raise AmbiguousPath("the path has a backslash")
    if b"//" in path and not (policy.merge_slashes or policy.keep_slashes):
        raise AmbiguousPath(f"the path has an empty segment; {_REMEDY}")


def _normalize_escapes(path: bytes, policy: PathPolicy, strict: bool) -> bytes:
    slashes = EscapedSlashes.KEEP if policy.keep_slashes else policy.escaped_slashes
    reject = slashes is EscapedSlashes.REJECT or (strict and slashes is EscapedSlashes.UNSET)

    def replace_escape(escape: re.Match[bytes]) -> bytes:
        digits = escape[1]
        if digits is None:
            if strict:
                raise AmbiguousPath("the path has an invalid percent-escape")
            return escape[0]
        octet = int(digits, 16)
        if octet in _SLASHES:
            if reject:
                raise AmbiguousPath(f"the path has a percent-encoded slash; {_REMEDY}")
            if slashes is EscapedSlashes.UNESCAPE:
                return b"/"
        elif octet == _NUL and strict:
            raise AmbiguousPath("the path has an escaped NUL")
        return bytes((octet,)) if octet in _UNRESERVED else escape[0].upper()

    return _ESCAPE.sub(replace_escape, path)


def _remove_dot_segments(path: bytes) -> bytes:
    """Resolves the "." and ".." segments of a path that begins with "/" (RFC 3986 section 5.2.4)."""
    if b"/." not in path:
        return path
    segments = path.split(b"/")[1:]
    stack: list[bytes] = []
    for segment in segments:
        if segment == b"..":
            if stack:
                stack.pop()
        elif segment != b".":
            stack.append(segment)
    if segments[-1] in (b".", b".."):
        stack.append(b"")
    return b"/" + b"/".join(stack)
