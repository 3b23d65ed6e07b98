"""registry.identity.login_rules: which bearers are believed, and what they get."""

import json
from dataclasses import replace
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from registry.acl.key_set import read_key_set
from registry.catalog.state import State
from registry.catalog.tables.acl_auth_methods import AuthMethod
from registry.catalog.tables.acl_binding_rules import BindingRule
from registry.catalog.tables.acl_policies import Policy
from registry.catalog.tables.acl_roles import Grants, NodeIdentity, Role, ServiceIdentity, TemplatedPolicy
from registry.errors import InvalidCommand
from registry.identity.login_rules import (
    Bearer,
    LoginRefused,
    apply_binding_rules,
    map_claims,
    matching_rules,
    normalize_config,
    parse_jwt_config,
    validate_binding_rule,
    verify_claims,
)
from registry.identity.login_selectors import needed_claims
from tests.support.control_plane.acl import with_rows
from tests.support.identity.tokens import encode_jwt

RSA, OTHER = (rsa.generate_private_key(65537, 2048) for _ in range(2))
EC, ED = ec.generate_private_key(ec.SECP256R1()), ed25519.Ed25519PrivateKey.generate()
NOW = 1_000_000.0
CLAIMS = {"exp": NOW + 60, "iss": "us", "aud": ["weft"], "sub": "web", "org": {"groups": ["a", "b"]}, "n": 5}


def pem(key: Any) -> str:
    octets: bytes = key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    return octets.decode()


def method(*keys: Any, **config: Any) -> AuthMethod:
    return AuthMethod(
        "m",
        "jwt",
        config_json=json.dumps({"JWTValidationPubKeys": [pem(k) for k in keys], **config}).encode(),
    )


def proven(token: str, now_s: float = NOW, **config: Any) -> Bearer:
    keys = config.pop("keys", (RSA,))
    parsed = parse_jwt_config(method(*keys, **config))
    return map_claims(verify_claims(token, parsed, now_s), parsed)


def signed(key: Any = RSA, algorithm: str = "RS256", **claims: Any) -> str:
    content = {name: value for name, value in (CLAIMS | claims).items() if value is not None}
    return encode_jwt(content, key, algorithm=algorithm)


def test_claim_mappings_extract_scalar_and_list_claims() -> None:
    found = proven(
        signed(),
        ClaimMappings={"sub": "name", "/org/groups/1": "second", "n": "n", "gone": "gone"},
        ListClaimMappings={"/org/groups": "groups", "aud": "aud", "gone": "none"},
    )
    assert found.value == {"name": "web", "second": "b", "n": "5"}
    assert found.list == {"groups": ("a", "b"), "aud": ("weft",), "none": ()}


@pytest.mark.parametrize(("key", "algorithm"), [(RSA, "RS512"), (RSA, "PS256"), (EC, "ES256"), (ED, "EdDSA")])
def test_each_key_type_verifies_its_algorithms(key: Any, algorithm: str) -> None:
    config = {"JWTSupportedAlgs": [algorithm], "ClaimMappings": {"sub": "name"}}
    assert proven(signed(key, algorithm), keys=(OTHER, EC, ED, RSA), **config).value == {"name": "web"}


@pytest.mark.parametrize(
    ("token", "config", "says"),
    [
        (signed(OTHER), {}, "not signed by a key"),
        (signed(RSA, "RS512"), {}, "'RS512' is not in JWTSupportedAlgs"),  # RS256 alone unless said otherwise
        (signed()[:-4] + "AAAA", {}, "not signed by a key"),
        ("not.a.token", {}, "not a valid JSON Web Token"),
        ("", {}, "not a valid JSON Web Token"),
        pytest.param("x" * 70_000, {}, "too long", id="long"),
        (signed(exp=NOW - 61), {}, "has expired"),
        (signed(exp=None), {}, "must have an exp"),
        (signed(exp="soon"), {}, "exp claim must be a number"),
        (signed(nbf=NOW + 61), {}, "not valid yet"),
        (signed(), {"BoundIssuer": "them"}, "another issuer"),
        (signed(), {"BoundAudiences": ["others"]}, "another audience"),
        (signed(aud=None), {"BoundAudiences": ["weft"]}, "another audience"),
        (signed(sub={"a": 1}), {"ClaimMappings": {"sub": "name"}}, "must be a short string"),
        (signed(sub="x" * 600), {"ClaimMappings": {"sub": "name"}}, "must be a short string"),
        (signed(), {"ListClaimMappings": {"n": "n"}}, "for list.n must be a list of strings"),
        (signed(g=["a"]), {"ClaimMappings": {"g": "team"}}, "for value.team must .* in ListClaimMappings"),
    ],
)
def test_invalid_jwt_is_rejected(token: str, config: dict[str, Any], says: str) -> None:
    with pytest.raises(LoginRefused, match=says):
        proven(token, **config)


def test_hmac_key_confusion_and_alg_none_are_rejected() -> None:
    """RFC 8725 section 3.1: the confusions that other libraries have had."""
    header = jwt.utils.base64url_encode(b'{"alg":"none","typ":"JWT"}').decode()
    body = jwt.utils.base64url_encode(json.dumps(CLAIMS).encode()).decode()
    with pytest.raises(LoginRefused):
        proven(f"{header}.{body}.")
    mac = jwt.utils.base64url_encode(b'{"alg":"HS256","typ":"JWT"}').decode()
    import hmac

    code = hmac.digest(pem(RSA).encode(), f"{mac}.{body}".encode(), "sha256")
    with pytest.raises(LoginRefused):
        proven(f"{mac}.{body}.{jwt.utils.base64url_encode(code).decode()}")


def test_clock_skew_leeway_is_configurable() -> None:
    proven(signed(exp=NOW - 59))
    with pytest.raises(LoginRefused, match="expired"):
        proven(signed(exp=NOW - 1), ClockSkewLeeway=-1)
    proven(signed(exp=NOW - 100), ClockSkewLeeway="2m")


@pytest.mark.parametrize(
    ("config", "says"),
    [
        ({"JWTValidationPubKeys": []}, "exactly one of"),
        ({"JWTValidationPubKeys": ["x"]}, "JWTValidationPubKeys.0.: must be a public key"),
        ({"JWTValidationPubKeys": "x"}, "must be a list"),
        ({"JWTSupportedAlgs": ["HS256"]}, "JWTSupportedAlgs: 'HS256'"),
        ({"JWKSURL": "https://a/"}, "exactly one of"),
        ({"JWTValidationPubKeys": [], "JWKSURL": "http://a"}, "JWKSURL: must be an https"),
        ({"JWTValidationPubKeys": [], "JWKSURL": "http://10.0.0.1:4646/"}, "JWKSURL: must be an https"),
        ({"JWTValidationPubKeys": [], "JWKSURL": "http://localhost.test/"}, "JWKSURL: must be an https"),
        ({"JWTValidationPubKeys": [], "JWKSURL": "http://localhost@a/"}, "JWKSURL: must be an https"),
        ({"JWTValidationPubKeys": [], "OIDCDiscoveryURL": "http://localhost"}, "URL: must be an https"),
        ({"JWTValidationPubKeys": [], "OIDCDiscoveryURL": "https://"}, "OIDCDiscoveryURL: must be"),
        ({"JWTValidationPubKeys": [], "JWKSURL": "https://u:p@a/"}, "JWKSURL: must be an https"),
        (
            {"JWTValidationPubKeys": [], "JWKSURL": "https://a/", "JWKSCACert": "x"},
            "JWKSCACert: must be a certificate",
        ),
        ({"JWKSCACert": "x"}, "JWKSCACert: requires JWKSURL"),
        ({"JWTValidationPubKeys": [], "JWKSURL": "https://a/", "OIDCDiscoveryURL": "https://a"}, "exactly"),
        ({"Nothing": 1}, "Config.Nothing: unknown setting"),
        ({"ClaimMappings": {"a": "b c"}}, "ClaimMappings.a"),
        ({"ClockSkewLeeway": "long"}, "ClockSkewLeeway"),
        ({"BoundIssuer": 5}, "BoundIssuer: must be a string"),
    ],
)
def test_invalid_auth_method_config_is_rejected(config: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidCommand, match=says):
        parse_jwt_config(method(RSA, **config))


def rule(bind_type: str, name: str, selector: str = "", **variables: str) -> BindingRule:
    return BindingRule("id", "m", bind_type, name, selector=selector, bind_vars=variables)


TABLES = with_rows(State(), Policy("p1", "reader"), Role("r1", "dev"))
BEARER = Bearer({"name": "web", "env": "prod"}, {"groups": ("dev", "ops")})


def test_grants_of_matching_binding_rules_are_merged() -> None:
    rules = [
        rule("service", "${value.name}", 'value.env == "prod"'),
        rule("service", "never", 'value.env == "test"'),
        rule("node", "n-${ value.name }"),
        rule("role", "dev", '"dev" in list.groups'),
        rule("policy", "reader", '"ops" in list.groups and value.env != "test"'),
        rule("policy", "gone"),
        rule("templated-policy", "builtin/service", Name="${value.name}"),
    ]
    for each in rules:
        validate_binding_rule(each)
    assert apply_binding_rules(rules, BEARER, TABLES, "dc1") == Grants(
        ("p1",),
        ("r1",),
        (ServiceIdentity("web"),),
        (NodeIdentity("n-web", "dc1"),),
        (TemplatedPolicy("builtin/service", "web"),),
    )


def test_login_is_rejected_when_binding_rules_grant_nothing() -> None:
    for rules in ([], [rule("role", "gone")], [rule("service", "x", 'value.env == "test"')]):
        with pytest.raises(LoginRefused, match=r"no binding rule grants permissions"):
            apply_binding_rules(rules, BEARER, TABLES, "dc1")
    with pytest.raises(LoginRefused, match=r"has no claim for value\.other"):
        apply_binding_rules([rule("service", "${value.other}")], BEARER, TABLES, "dc1")


def test_claim_value_cannot_inject_acl_rules() -> None:
    evil = Bearer({"name": 'x" { policy = "write" } key_prefix "'}, {})
    with pytest.raises(InvalidCommand, match="lower-case letters"):
        apply_binding_rules([rule("service", "${value.name}")], evil, TABLES, "dc1")


@pytest.mark.parametrize(
    ("row", "says"),
    [
        (rule("service", "x", "value.env =="), "Selector"),
        (rule("service", "x", 'Node == "a"'), "Selector"),
        (rule("service", "${list.groups}"), "BindName"),
        (rule("service", "${value.a-b}"), "BindName"),
    ],
)
def test_invalid_binding_rule_is_rejected(row: BindingRule, says: str) -> None:
    with pytest.raises(InvalidCommand, match=says):
        validate_binding_rule(row)


@pytest.mark.parametrize(
    ("claims", "config", "begins", "ends"),
    [
        ({"exp": NOW}, {}, -210, 60),
        ({"exp": NOW}, {"NotBeforeLeeway": "1h"}, -3660, 60),
        ({"exp": None, "iat": NOW}, {}, -60, 210),
        (
            {"exp": None, "nbf": NOW, "iat": NOW - 900},
            {"ExpirationLeeway": "10s", "ClockSkewLeeway": -1},
            0,
            10,
        ),
        ({"exp": NOW + 900, "nbf": NOW - 900, "iat": NOW}, {}, -60, 960),
    ],
)
def test_missing_time_claims_are_derived_from_leeways(claims, config, begins, ends):
    token = signed(**claims)
    for inside, outside, says in ((begins, begins - 1, "not valid yet"), (ends - 1, ends + 1, "has expired")):
        proven(token, NOW + inside, **config)
        with pytest.raises(LoginRefused, match=says):
            proven(token, NOW + outside, **config)


@pytest.mark.parametrize("name", ["EdDSA", "Ed25519"])
def test_ed25519_and_eddsa_are_both_accepted(name):
    config = normalize_config({"JWTSupportedAlgs": ["Ed25519"], "ClaimMappings": {"sub": "name"}})
    assert proven(signed(ED, name), keys=(ED,), **config).value == {"name": "web"}
    jwk = jwt.algorithms.OKPAlgorithm.to_jwk(ED.public_key(), as_dict=True) | {"alg": name}
    assert read_key_set(json.dumps({"keys": [jwk]}).encode()) == (ED.public_key(),)


@pytest.mark.parametrize(
    ("selector", "matched"),
    [
        ("contractors not in list.groups", "staff none"),
        ("not contractors in list.groups", "staff none"),
        ("not (not (contractors not in list.groups))", "staff none"),
        ("not (contractors in list.groups or value.sub == bob)", "staff none"),
        ("not (contractors in list.groups and value.sub == bob)", "staff contractor none lacking"),
        ("contractors not in list.groups or value.sub == web", "staff contractor none lacking"),
        ("contractors not in list.groups or list.groups is empty", "staff none lacking"),
        ("contractors not in list.groups and list.groups is not empty", "staff"),
        ("value.team != temp", "staff none"),
        ('value["team"] not matches "^t"', "staff none"),
        ("value.team not contains emp", "staff none"),
        ("value.team != temp or team not in value", "staff none lacking"),
        ("value.team is empty", "none lacking"),
        ("team not in value", "lacking"),
    ],
)
def test_missing_claim_fails_a_test_of_its_value_but_not_of_its_presence(selector, matched):
    mappings = {"ClaimMappings": {"sub": "sub", "team": "team"}, "ListClaimMappings": {"groups": "groups"}}
    people = {
        "staff": {"groups": ["staff"], "team": "a"},
        "contractor": {"groups": ["staff-like", "contractors"], "team": "temp"},
        "none": {"groups": [], "team": ""},
        "lacking": {},
    }
    rules = [BindingRule("r", "m", "service", "web", selector=selector)]
    found = [name for name, it in people.items() if matching_rules(rules, proven(signed(**it), **mappings))]
    assert found == matched.split()
    as_empty = replace(proven(signed(), **mappings), missing=frozenset())
    has_changed = bool(matching_rules(rules, as_empty)) != ("lacking" in found)
    assert has_changed <= bool(needed_claims(selector))


@pytest.mark.parametrize(
    ("selector", "names"),
    [
        ("", []),
        ('"nomad_service" not in value', []),
        ("ops in list.groups and not value.team != a", []),
        ("value.team != a and not (b in list.groups)", ["list.groups", "value.team"]),
        ("value.team != a and team in value", []),
        ("b not in list.groups and list.groups is not empty", []),
        ("value.sub == a and (b not in list.groups or list.groups is empty)", []),
    ],
)
def test_needed_claims_are_those_whose_absence_changes_the_result(selector, names):
    assert needed_claims(selector) == names


def test_missing_claim_does_not_hide_another_of_the_same_name():
    assert proven(signed(groups=["a"]), ListClaimMappings={"groups": "g", "roles": "g"}).list == {"g": ("a",)}


@pytest.mark.parametrize("path", ["groups", "/groups"])
@pytest.mark.parametrize(
    "claims",
    [
        {"_claim_names": {"groups": "src1"}},
        {"_claim_names": {"groups": "src1"}, "groups": []},
        {"hasgroups": True},
    ],
)
def test_rule_on_a_claim_that_was_too_large_to_send_matches_nobody(claims: dict[str, Any], path: str) -> None:
    bearer = proven(signed(**claims), ListClaimMappings={path: "teams"}, ClaimMappings={"sub": "name"})
    staff = BindingRule(
        "1", "m", selector="contractors not in list.teams", bind_type="service", bind_name="a"
    )
    named = BindingRule("2", "m", selector="value.name == web", bind_type="service", bind_name="b")
    assert matching_rules([staff, named], bearer) == [named]
    with pytest.raises(LoginRefused, match=r"token; the provider left out list\.teams as too large"):
        apply_binding_rules([staff], bearer, State(), "dc1")


@pytest.mark.parametrize(
    "claims",
    [
        {"_claim_names": {"roles": "src1"}},
        {"_claim_names": {"groups": "src1"}, "groups": ["from-userinfo"]},
        {"_claim_names": 5, "hasgroups": False},
    ],
)
def test_claim_that_was_not_withheld_is_read(claims: dict[str, Any]) -> None:
    assert not proven(signed(**claims), ListClaimMappings={"groups": "groups"}).withheld


def test_both_spellings_of_googles_issuer_give_one_person() -> None:
    google = "https://accounts.google.com"
    assert proven(signed(iss="accounts.google.com"), BoundIssuer=google).issuer == google
    assert proven(signed(iss=google), BoundIssuer="accounts.google.com").issuer == "accounts.google.com"
    for sent, bound in ("idp.example", "https://idp.example"), (google, "us"), ("us", google):
        with pytest.raises(LoginRefused, match="another issuer"):
            proven(signed(iss=sent), BoundIssuer=bound)
