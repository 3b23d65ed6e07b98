"""The claims that a login's token keeps, so that a changed binding rule can judge it again. Sans-IO.

It keeps the claims that its auth method maps, because no rule can read another. They are encrypted under the
token's secret, which only the operator key reveals. So they need no new seal when that key changes.
"""

import hashlib
from typing import Any

import orjson
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ca.sealing import NONCE_BYTES

from ..acl.limits import LOGIN_CLAIMS_BYTES_MAX
from .login_rules import Bearer, JwtConfig

Claims = dict[str, Any]
"""Maps `value.PATH` or `list.PATH` to a claim, or to None if the JWT lacks it.

A key has the claim's path in the JWT, because the method may later map another claim to the same name.
"""


def claims_to_keep(bearer: Bearer, config: JwtConfig) -> Claims:
    """Returns the mapped claims. If they exceed the limit, the largest are left out."""
    claims: Claims = {}
    for key, name in _names_by_key(config).items():
        kind, _, short_name = name.partition(".")
        if name not in bearer.withheld:
            values = bearer.list if kind == "list" else bearer.value
            claims[key] = None if name in bearer.missing else values[short_name]
    while len(orjson.dumps(claims)) > LOGIN_CLAIMS_BYTES_MAX:
        del claims[max(claims, key=lambda key: len(orjson.dumps((key, claims[key]))))]
    return claims


def bearer_of(claims: Claims, config: JwtConfig) -> Bearer:
    """Applies the method's present mappings. A claim that was not kept counts as withheld."""
    values = {name: claims.get(f"value.{path}") for path, name in config.claims.items()}
    names = _names_by_key(config)
    return Bearer(
        {name: value for name, value in values.items() if value is not None},
        {name: tuple(claims.get(f"list.{path}") or ()) for path, name in config.list_claims.items()},
        withheld=frozenset(name for key, name in names.items() if key not in claims),
        missing=frozenset(name for key, name in names.items() if key in claims and claims[key] is None),
    )


def _names_by_key(config: JwtConfig) -> dict[str, str]:
    values = {f"value.{path}": f"value.{name}" for path, name in config.claims.items()}
    return values | {f"list.{path}": f"list.{name}" for path, name in config.list_claims.items()}


def seal_claims(claims: Claims, secret: str, nonce: bytes) -> bytes:
    """Encrypts the claims under the `secret` of their token, which a server has generated."""
    return nonce + _cipher(secret).encrypt(nonce, orjson.dumps(claims), None)


def open_claims(sealed: bytes, secret: str) -> Claims:
    claims: Claims = orjson.loads(_cipher(secret).decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], None))
    return claims


def _cipher(secret: str) -> AESGCM:
    return AESGCM(hashlib.sha256(b"weft login claims 1" + secret.encode()).digest())
