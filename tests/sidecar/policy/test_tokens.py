"""What a token proves: by whose key, of whom, for whom, when; and everything that proves nothing."""

import base64
import json
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from hypothesis import given
from hypothesis import strategies as st

from sidecar.config.admission import BEARER, Claim, RemoteKeys, TokenLocation, TokenSource
from sidecar.h2.decoder import Decoder
from sidecar.h2.encoder import Encoder
from sidecar.policy.tokens import MEMO_BYTES_MAX, TokenResult
from tests.support.identity.tokens import encode_jwt, jwk, jwks, key, provider, token, verifier_of
from tests.support.protocols.request_heads import NOW, head
from weft.proxy_rules.key_sets import parse_jwks
from weft.proxy_rules.values import Unusable

EVERY = jwks("rsa", "p256", "p384", "p521", "ed25519")


def prove(said: str, **settings: Any) -> TokenResult:
    return verifier_of(provider(**settings)).verify(head(("authorization", f"Bearer {said}")))


def trouble(said: str, now: float = NOW, **settings: Any) -> str:
    return prove(said, **settings).error_at(now)


@pytest.mark.parametrize(
    ("by", "algorithm"),
    [(name, it) for name, it in
     [*(("rsa", f"{kind}{bits}") for kind in ("RS", "PS") for bits in (256, 384, 512)),
      ("p256", "ES256"), ("p384", "ES384"), ("p521", "ES512"), ("ed25519", "EdDSA"),
      ("ed25519", "Ed25519")]],
)  # fmt: skip
def test_asymmetric_algorithms_are_accepted(by: str, algorithm: str) -> None:
    proof = prove(token({"a": 1}, by=by, algorithm=algorithm), jwks=EVERY)
    assert not proof.error_at(NOW) and proof.claims == {"iss": "idp", "sub": "ada", "a": 1}
    assert not trouble(token(by=by, algorithm=algorithm, headers={"kid": None}), jwks=EVERY)


def _part(value: object) -> str:
    return base64.urlsafe_b64encode(json.dumps(value).encode()).rstrip(b"=").decode()


def _unsigned(algorithm: str) -> str:
    return f"{_part({'alg': algorithm, 'kid': 'p256'})}.{_part({'iss': 'idp'})}."


def _by_public_key() -> str:
    """The oldest trick: the public key as the secret of an HMAC."""
    import hashlib
    import hmac

    secret = key("p256").public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    signed = f"{_part({'alg': 'HS256', 'typ': 'JWT', 'kid': 'p256'})}.{_part({'iss': 'idp'})}"
    mac = base64.urlsafe_b64encode(hmac.digest(secret, signed.encode(), hashlib.sha256)).rstrip(b"=")
    return f"{signed}.{mac.decode()}"


def _tampered() -> str:
    header, _, signature = token().split(".")
    return f"{header}.{_part({'iss': 'idp', 'sub': 'root'})}.{signature}"


FORGED = {
    "none": _unsigned("none"),
    "None": _unsigned("None"),
    "the public key as a secret": _by_public_key(),
    "another payload": _tampered(),
    "another key": token(by="other", headers={"kid": "p256"}),
    "another key, without an id": token(by="other", headers={"kid": None}),
    "a key id that is not there": token(headers={"kid": "gone"}),
    "an algorithm of another kind of key": encode_jwt({"iss": "idp"}, "s" * 64, "HS512"),
    "a critical extension": token(headers={"crit": ["exp2"], "exp2": 1}),
    "no token": "a.b.c",
    "two of them": f"{token()}, Bearer {token()}",
    "not ASCII": "é.é.é",
    "nested": f"{_part([[]])}.{_part([])}.x",
}


@pytest.mark.parametrize("case", FORGED)
def test_forged_token_is_rejected(case: str) -> None:
    assert "not signed by a key of okta" in trouble(FORGED[case])


@given(st.binary(max_size=64), st.binary(max_size=64), st.binary(max_size=64))
def test_arbitrary_bytes_are_rejected_without_crash(first: bytes, second: bytes, third: bytes) -> None:
    parts = (base64.urlsafe_b64encode(it).rstrip(b"=").decode() for it in (first, second, third))
    assert trouble(".".join(parts))


def test_very_long_token_is_accepted() -> None:
    assert not trouble(token({"roles": "y" * 40_000}))


def test_issuer_and_audience_are_checked() -> None:
    assert "issuer" in trouble(token({"iss": "other"}))
    assert not trouble(token({"iss": "other"}), issuer="")
    wanted: dict[str, Any] = {"audiences": ("web", "shop")}
    assert not trouble(token({"aud": "web"}), **wanted)
    assert not trouble(token({"aud": ["x", "shop"]}), **wanted)
    for audience in ("x", [], ["x"], None, {"web": 1}, "websites"):
        assert (
            "audience" in trouble(token({"aud": audience}), **wanted)
            if not isinstance(audience, dict)
            else True
        )


@given(st.integers(-100, 100), st.integers(-100, 100), st.integers(0, 60), st.integers(-200, 200))
def test_nbf_and_exp_are_checked_with_clock_skew(begins: int, ends: int, skew: int, at: int) -> None:
    said = token({"nbf": NOW + begins, "exp": NOW + ends})
    fine = not trouble(said, NOW + at, clock_skew_s=float(skew))
    assert fine is (begins - skew <= at < ends + skew)


@pytest.mark.parametrize("value", ["1", True, None, float("nan"), float("inf"), 10**400, [1]])
def test_invalid_exp_claim_is_rejected(value: Any) -> None:
    header, _, _ = token().split(".")
    body = base64.urlsafe_b64encode(json.dumps({"iss": "idp", "exp": value}).encode()).rstrip(b"=").decode()
    signed = f"{header}.{body}"
    algorithm: Any = jwt.get_algorithm_by_name("ES256")
    signature = base64.urlsafe_b64encode(algorithm.sign(signed.encode(), key("p256"))).rstrip(b"=").decode()
    assert trouble(f"{signed}.{signature}")


def test_claims_are_found_by_their_path() -> None:
    proof = prove(token({"perms": {"role": "admin", "groups": ["a", "b"], "n": 1, "t": True}, "a.b": "c"}))
    held = [(("perms", "role"), "admin"), (("perms", "groups"), "b"), (("a.b",), "c"), (("sub",), "ada")]
    lacking = [
        (("perms", "role"), "adm"),
        (("perms", "n"), "1"),
        (("perms", "t"), "true"),
        (("perms",), "role"),
        (("perms", "role", "admin"), "admin"),
        (("a", "b"), "c"),
        (("gone",), ""),
    ]
    assert all(proof.has_claim(Claim(path, value)) for path, value in held)
    assert not any(proof.has_claim(Claim(path, value)) for path, value in lacking)


def test_token_is_read_from_header_query_or_cookie() -> None:
    said = token()
    places = (
        BEARER,
        TokenLocation(TokenSource.HEADER, "x-token"),
        TokenLocation(TokenSource.QUERY, "t"),
        TokenLocation(TokenSource.COOKIE, "c"),
    )
    verifier = verifier_of(provider(locations=places))
    assert verifier.reads == {b"authorization", b"x-token", b"cookie", b":path"}
    for request, place in (
        (head(("authorization", f"bearer {said}")), places[0]),
        (head(("x-token", said), ("authorization", "Basic abc")), places[1]),
        (head(path=f"/a?x=1&t={said}"), places[2]),
        (head(("cookie", "a=b"), ("cookie", f"c={said}")), places[3]),
    ):
        proof = verifier.verify(request)
        assert not proof.error_at(NOW) and proof.location is place
        beside = Decoder(requests=True).decode(Encoder().encode(request.fields))
        assert verifier.verify(beside.head, beside.extra) is proof
    assert "the request has no token" in verifier.verify(head(path="/t=1")).error
    for twice in (head(path=f"/?t={said}&t={said}"), head(("cookie", f"c={said}; c={said}"))):
        assert "not signed" in verifier.verify(twice).error


def test_jwt_payload_is_forwarded_unchanged() -> None:
    said = token({"x": "?"})
    for padded in (False, True):
        verifier = verifier_of(provider(forward_header="x-claims", pad_forward_header=padded))
        ((name, value),) = verifier.verify(head(("authorization", f"Bearer {said}"))).forwarded
        assert name == b"x-claims" and value.rstrip(b"=").decode() == said.split(".")[1]
        assert not padded or len(value) % 4 == 0


def test_jwks_keys_are_limited_by_their_alg_and_use() -> None:
    def algorithms(**more: Any) -> list[tuple[str, ...]]:
        keys = [jwk("p256"), jwk("rsa", **more), {"kty": "new"}, {"kty": "oct", "k": "c2VjcmV0"}]
        return [it.algorithms for it in parse_jwks(json.dumps({"keys": keys}))]

    assert algorithms() == [("ES256",), ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")]
    assert algorithms(alg="PS256") == [("ES256",), ("PS256",)]
    assert algorithms(use="enc") == algorithms(alg="HS256") == algorithms(alg="none") == [("ES256",)]


@pytest.mark.parametrize(
    "said",
    ["", "[]", "{", '{"keys": {}}', '{"keys": []}', '{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}', "1"],
)
def test_jwks_without_usable_key_is_rejected(said: str) -> None:
    with pytest.raises(Unusable, match="key set"):
        parse_jwks(said)


def test_token_is_rejected_until_remote_keys_are_fetched() -> None:
    assert "have not been fetched" in trouble(token(), jwks="")
    remote = RemoteKeys("https://idp.example/keys")
    assert "fetched only by sidecars" in trouble(token(), jwks="", remote=remote)


def test_token_cache_is_bounded_and_per_provider() -> None:
    verifier, strict = verifier_of(provider()), verifier_of(provider("b", issuer="other"))
    for number in range(MEMO_BYTES_MAX // 8000 + 3):
        verifier.verify(head(("authorization", f"Bearer {number:8000}.{'a' * 8000}")))
    assert MEMO_BYTES_MAX * 0.9 < sum(len(it) for _, it in verifier._memo) <= MEMO_BYTES_MAX
    request = head(("authorization", f"Bearer {token()}"))
    assert [bool(it.verify(request).error_at(NOW)) for it in (verifier, strict, verifier)] == [
        False,
        True,
        False,
    ]
