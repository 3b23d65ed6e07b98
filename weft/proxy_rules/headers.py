"""The request headers that only a proxy may write, and those that carry credentials."""

from collections.abc import Iterable

CALLER = b"x-forwarded-client-cert"
FOR = b"x-forwarded-for"
PROTO = b"x-forwarded-proto"
FORWARDED = frozenset(
    (FOR, PROTO, b"forwarded", b"x-forwarded-host", b"x-forwarded-port", b"x-forwarded-prefix", b"x-real-ip")
)
"""An ingress gateway accepts these headers only from a trusted proxy."""
FORBIDDEN = frozenset((CALLER, b"x-original-url", b"x-rewrite-url"))
"""No client may send these. Some frameworks let the last two override the path that was authorised."""
REBASING = frozenset((b"script_name", b"path_info"))
"""Headers by which a loopback client can make gunicorn serve a path that was not authorised."""
CLIENT_CERT = b"client-cert"  # RFC 9440
CLIENT_SUBJECT = b"client-cert-subject"
CLIENT_CERT_FIELDS = frozenset((CLIENT_CERT, CLIENT_SUBJECT, b"client-cert-chain"))
CREDENTIALS = frozenset((b"authorization", b"cookie"))
"""An authoriser always sees the client's values of these, even if it vouches for other values."""
LOGIN_FIELDS = b"authorization", b"proxy-authorization"
LOGIN_SCHEMES = b"ntlm|negotiate|nego2|kerberos|credssp|pku2u"
"""A regular expression for the schemes that log in a connection, and not a request."""
FOR_AUTHORIZERS = CREDENTIALS | FORWARDED | {CALLER, CLIENT_CERT, CLIENT_SUBJECT, b"accept"}
"""The headers that every HTTP authoriser gets."""

DASHES_MAX = 8  # per header name; each dash doubles the number of spellings
DOTS_MAX = 5  # the most dashes in a name that is also spelt with dots; each dash triples the spellings


def gateway_only_headers(payload_headers: Iterable[str]) -> frozenset[bytes]:
    """Returns every spelling of the headers that only an ingress gateway may set, with `payload_headers`."""
    return header_spellings((*FORWARDED, *FORBIDDEN, *(name.encode() for name in payload_headers if name)))


def header_spellings(names: Iterable[bytes]) -> frozenset[bytes]:
    """Returns the names with every mix of `-`, `_` and `.`. CGI equates the first two, and PHP all three."""
    variants = set(names)
    for name in tuple(variants):
        first, *rest = name.replace(b"_", b"-").replace(b".", b"-").split(b"-", DASHES_MAX)
        marks = (b"-", b"_", b".") if len(rest) <= DOTS_MAX else (b"-", b"_")
        spellings = [first]
        for word in rest:
            spellings = [spelling + mark + word for spelling in spellings for mark in marks]
        variants.update(spellings)
    return frozenset(variants)
