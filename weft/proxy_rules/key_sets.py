"""The keys of a JSON Web Key Set that may verify a token: only public keys, each for its own algorithms."""

from typing import NamedTuple

import orjson
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from . import values
from .values import Unusable, require

JWKS_BYTES_MAX = 256 * 1024
KEYS_MAX = 64  # of one set; a token without a key id is tried with each
RSA_BITS_MIN = 2048  # NIST SP 800-131A
_RSA = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
_CURVES = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}  # RFC 7518 section 3.4

PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey


class Key(NamedTuple):
    """One key of a set and what it may sign with."""

    key: PublicKey
    algorithms: tuple[str, ...]
    key_id: str


def keys_of(jwks: str) -> tuple[Key, ...]:
    """The public keys of a set that can check signatures (RFC 7517). Raises Unusable."""
    values.text("the key set", jwks, JWKS_BYTES_MAX)
    try:
        found = orjson.loads(jwks)["keys"]
    except (ValueError, TypeError, KeyError) as error:
        raise Unusable("the key set cannot be read") from error
    is_list = isinstance(found, list) and len(found) <= KEYS_MAX
    require(is_list, f"the key set is no list of at most {KEYS_MAX} keys")
    keys = tuple(filter(None, map(_key, found)))
    require(keys, f"the key set has no public key that may sign (RSA of {RSA_BITS_MIN} bits, EC, Ed25519)")
    return keys


def _key(said: object) -> Key | None:
    """None where it is of no use here: sets may hold keys for other purposes (RFC 7517 section 5)."""
    if not isinstance(said, dict) or said.get("use", "sig") != "sig":
        return None
    import jwt  # 2 MB that only processes with providers pay

    from ..kernel.jose import key_of, older_name

    try:
        key = key_of(said)
    except (jwt.PyJWTError, ValueError, TypeError, AttributeError, KeyError, NotImplementedError):
        return None
    declared = older_name(said.get("alg"))
    algorithms = tuple(it for it in _algorithms(key) if declared in (None, older_name(it)))
    return Key(key, algorithms, str(said.get("kid") or "")) if algorithms else None


def _algorithms(key: object) -> tuple[str, ...]:
    match key:
        case rsa.RSAPublicKey():
            return _RSA if key.key_size >= RSA_BITS_MIN else ()
        case ec.EllipticCurvePublicKey():
            name = _CURVES.get(key.curve.name)
            return (name,) if name else ()
        case ed25519.Ed25519PublicKey():
            return ("EdDSA", "Ed25519")
        case _:  # a shared secret, a private key: anybody who can read the entry could sign
            return ()
