"""JSON Web Keys (RFC 7517) and the signatures of JSON Web Tokens, for logins and for proxies. Sans-IO.

Only public keys are accepted for verification (see RFC 8725). The caller checks the claims.
"""

import json
from collections.abc import Iterable
from contextlib import suppress
from functools import cache, lru_cache
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey
RSA_BITS_MIN = 2048  # NIST SP 800-131A
RSA = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
ECDSA_BY_CURVE = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}  # RFC 7518 section 3.4
ED25519 = ("EdDSA", "Ed25519")  # RFC 9864 added the second name
# Turns off PyJWT's checks of claims, because PyJWT would use its own clock for the times.
_SIGNATURE_ONLY = {f"verify_{claim}": False for claim in ("exp", "nbf", "iat", "aud", "iss", "sub", "jti")}


@cache
def pyjwt() -> Any:
    """Imports PyJWT on first use, because it takes 2 MB of memory."""
    import jwt

    with suppress(ValueError):  # raised if this PyJWT already has the algorithm
        jwt.register_algorithm("Ed25519", jwt.algorithms.OKPAlgorithm())
    return jwt


def legacy_alg_name(algorithm: object) -> object:
    return ED25519[0] if algorithm in ED25519 else algorithm


def is_weak(key: object) -> bool:
    return isinstance(key, rsa.RSAPublicKey) and key.key_size < RSA_BITS_MIN


def parse_jwk(jwk: object) -> PublicKey | None:
    """Parses a JWK. Returns None if it is unreadable, weak, or not for signatures (RFC 7517 section 5)."""
    if not isinstance(jwk, dict) or jwk.get("use", "sig") != "sig":
        return None
    jwt = pyjwt()
    try:
        key = jwt.PyJWK({**jwk, "alg": legacy_alg_name(jwk.get("alg"))}).key
    except jwt.PyJWTError, ValueError, TypeError, AttributeError, KeyError, NotImplementedError:
        return None
    # Refuse shared secrets and private keys: anybody who can read the key set could sign with them.
    return key if isinstance(key, PublicKey) and not is_weak(key) else None


def unverified_header(token: str) -> dict[str, Any] | None:
    jwt = pyjwt()
    try:
        return dict(jwt.get_unverified_header(token))
    except jwt.PyJWTError, ValueError, RecursionError:
        return None


@lru_cache(256)  # OpenSSL prepares a key at its first use
def _bound_key(jwk: str, algorithm: str) -> Any:
    """PyJWT 3 takes only keys that are bound to one algorithm."""
    key = pyjwt().PyJWK(json.loads(jwk), legacy_alg_name(algorithm))
    key.algorithm_name = algorithm
    return key


def verified_claims(token: str, algorithm: str, keys: Iterable[PublicKey]) -> dict[str, Any] | None:
    """Returns the claims if one of the keys verifies the token. All of them must be meant for `algorithm`."""
    jwt = pyjwt()
    for key in keys:
        try:
            bound = _bound_key(jwt.get_algorithm_by_name(algorithm).to_jwk(key), algorithm)
            return dict(jwt.decode(token, bound, algorithms=[algorithm], options=_SIGNATURE_ONLY))
        except jwt.InvalidAlgorithmError, jwt.InvalidSignatureError, jwt.InvalidKeyError, AttributeError:
            continue  # the last two mean a key of another curve or kind
        except jwt.PyJWTError, ValueError, TypeError, RecursionError:
            break
    return None
