import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from tests.support.identity.tokens import encode_jwt
from weft.identity.jose import ED25519, parse_jwk, unverified_header, verified_claims


@pytest.mark.parametrize(
    "jwk", [7, {}, {"kty": "oct"}, {"kty": "oct", "k": "c2VjcmV0"}, {"kty": "RSA", "alg": "none"}]
)
def test_an_unusable_key_is_skipped(jwk: object) -> None:
    assert parse_jwk(jwk) is None


@pytest.mark.parametrize("algorithm", ED25519)
def test_jwt_verifies_only_with_matching_key_and_algorithm(algorithm: str) -> None:
    signer, other = Ed25519PrivateKey.generate(), Ed25519PrivateKey.generate()
    token = encode_jwt({"exp": 1}, signer, algorithm)
    assert verified_claims(token, algorithm, [other.public_key()]) is None
    for wrong in {*ED25519, "RS256", "HS256"} - {algorithm}:
        assert verified_claims(token, wrong, [signer.public_key()]) is None
    assert verified_claims(token, algorithm, [other.public_key(), signer.public_key()]) == {"exp": 1}


def test_header_of_malformed_jwt_is_none() -> None:
    assert unverified_header("a.b") is None
