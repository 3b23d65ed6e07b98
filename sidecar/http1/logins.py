"""The schemes of authentication that log in a connection, and not a request (RFC 4559 section 6).

After such a login, a server takes every request on that connection for the same user.
"""

import re
from binascii import a2b_base64
from collections.abc import Sequence

from weft.proxy_rules.headers import LOGIN_FIELDS, LOGIN_SCHEMES

from ..h2.block import Field

is_login = re.compile(rb"(?i)" + LOGIN_SCHEMES).match  # takes the value of one of LOGIN_FIELDS
_find_tokens = re.compile(rb"(?i)(?:^|,)\s*+(?:%b) ++([a-z0-9+/]++)=*+\s*+(?=,|$)" % LOGIN_SCHEMES).findall
# SPNEGO's negState "accept-completed" and "reject", which end a login (RFC 4178 section 4.2.2)
_FINAL_STATES = b"\xa0\x03\x0a\x01\x00", b"\xa0\x03\x0a\x01\x02"
_KERBEROS = b"\x60"  # the first byte of its one answer, without SPNEGO (RFC 4121 section 4.1)
_STATE_CHARS = 20  # the negState lies within so much of a token's base64


def has_login(request: Sequence[Field]) -> bool:
    return any(name in LOGIN_FIELDS and is_login(value) for name, value in request)


def needs_next_leg(request: Sequence[Field], status: int, response: Sequence[Field]) -> bool:
    """Whether a 401 or 407 answers a login with a challenge, which only that connection can take further.

    The challenge of a 407 is a hop-by-hop field, so no caller can answer it.
    """
    if status == 407:
        return any(name == b"proxy-authorization" and is_login(value) for name, value in request)
    challenges = b",".join([value for name, value in response if name == b"www-authenticate"])
    return has_login(request) and not all(map(_is_final, _find_tokens(challenges)))


def _is_final(token: bytes) -> bool:
    start = a2b_base64((token + b"A" * _STATE_CHARS)[:_STATE_CHARS])  # "A" is zero
    return start.startswith(_KERBEROS) or any(state in start for state in _FINAL_STATES)
