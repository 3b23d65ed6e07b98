"""The request headers that Weft vouches for: only a proxy may write them."""

from collections.abc import Iterable

CALLER = b"x-forwarded-client-cert"
FOR, PROTO = b"x-forwarded-for", b"x-forwarded-proto"
FORWARDED = frozenset(
    (FOR, PROTO, b"forwarded", b"x-forwarded-host", b"x-forwarded-port", b"x-forwarded-prefix", b"x-real-ip")
)
"""An ingress gateway takes these only from a trusted proxy."""
FORBIDDEN = frozenset((CALLER, b"x-original-url", b"x-rewrite-url"))
"""No client may send these. Some frameworks prefer the last two to the path that rules have read."""
REBASING = frozenset((b"script_name", b"path_info"))
"""gunicorn takes these from a loopback client, and then serves another path than rules have read."""

DASHES_MAX = 8  # of a name: each doubles its spellings
DOTS_MAX = 5  # each triples them


def vouched_for(payload_headers: Iterable[str]) -> frozenset[bytes]:
    """Every spelling of what an ingress gateway owns. `payload_headers` are those of JWT providers."""
    return spellings((*FORWARDED, *FORBIDDEN, *(it.encode() for it in payload_headers if it)))


def spellings(names: Iterable[bytes]) -> frozenset[bytes]:
    """The names with any mix of `-`, `_` and `.`. CGI and its heirs read the first two alike, and PHP all."""
    found = set(names)
    for name in tuple(found):
        first, *rest = name.replace(b"_", b"-").replace(b".", b"-").split(b"-", DASHES_MAX)
        marks = (b"-", b"_", b".") if len(rest) <= DOTS_MAX else (b"-", b"_")
        spelt = [first]
        for word in rest:
            spelt = [it + mark + word for it in spelt for mark in marks]
        found.update(spelt)
    return frozenset(found)
