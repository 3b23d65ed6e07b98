"""Matches a header or a query parameter that has several values. Sans-IO.

Some applications read the first line of a header, some the last, and some a list of all (RFC 9110 section
5.3). Some also split a query at ";". A rule that allows or denies must be safe under each of these readings.
"""

from collections.abc import Sequence
from enum import Enum
from urllib.parse import parse_qsl

from weft.proxy_rules.matches import Test, TextKind

from ..h2.block import Head

# The most comma-separated values to test in one header. A header with more matches every deny rule.
MEMBERS_MAX = 1024
_COOKIE = b"cookie"
_HOST = b"host"


class OnAmbiguity(Enum):
    """Decides the result of a match if a header or parameter has several values and only some match."""

    JOINED = "joined"  # for routes: joins the values with commas, as Envoy does
    HOLDS = "holds"  # one matching value is enough; for deny rules and rate limits
    FAILS = "fails"  # all values must match; for allow rules


NOT = {
    OnAmbiguity.JOINED: OnAmbiguity.JOINED,
    OnAmbiguity.HOLDS: OnAmbiguity.FAILS,
    OnAmbiguity.FAILS: OnAmbiguity.HOLDS,
}
"""Maps each mode to the mode that a negated match must use."""


def header_values(head: Head, name: bytes) -> Sequence[str]:
    """Returns a header's values, one per occurrence. Joins cookies, and reads `host` from the authority."""
    if name == _HOST:
        return (head.authority.decode("latin-1"),)
    if name == _COOKIE:  # the crumbs are joined before forwarding (RFC 9113 section 8.2.3)
        whole = head.value(name)
        return () if whole is None else (whole.decode("latin-1"),)
    return [value.decode("latin-1") for field, value in head.fields if field == name]


def header_matches(
    name: bytes, kind: TextKind, test: Test, values: Sequence[str], on_ambiguity: OnAmbiguity
) -> bool:
    """Whether the header's `values` pass the test. `values` must not be empty."""
    whole = ", ".join(values)
    if on_ambiguity is OnAmbiguity.HOLDS:
        long = len(values) + whole.count(",") > MEMBERS_MAX
        return long or test(whole) or any(map(test, _candidate_values(name, values)))
    # CONTAINS tests only the joined values, because its purpose is to find one member of a list.
    if on_ambiguity is OnAmbiguity.JOINED or kind is TextKind.CONTAINS:
        return test(whole)
    return test(whole) and all(map(test, values))


def _candidate_values(name: bytes, values: Sequence[str]) -> set[str]:
    if name == _HOST:
        bare = values[0].partition(":")[0] if not values[0].startswith("[") else values[0]
        return {bare, bare.rstrip(".")}
    separator = ";" if name == _COOKIE else ","
    members = {",".join(values), *values}
    for line in values:
        members.update(map(str.strip, line.split(separator)))
    return members


def parameter_matches(name: str, test: Test, head: Head, on_ambiguity: OnAmbiguity) -> bool:
    """Whether a query parameter is there and passes the test; for routes one of its values is enough."""
    query = head.path.partition(b"?")[2].decode(errors="replace")
    values = _parameter_values(name, query)
    if on_ambiguity is OnAmbiguity.FAILS:
        return bool(values) and all(map(test, values))
    if on_ambiguity is OnAmbiguity.HOLDS and ";" in query:
        values += _parameter_values(name, query.replace(";", "&"))
    return any(map(test, values))


def _parameter_values(name: str, query: str) -> list[str]:
    return [value for key, value in parse_qsl(query, keep_blank_values=True) if key == name]
