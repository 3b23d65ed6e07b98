"""The rules of an OIDC sign-in that need no provider: settings, redirect addresses, states and budgets."""

import os
from dataclasses import replace

import msgspec
import orjson
import pytest

from ca.sealing import OperatorKey
from registry.catalog.tables.acl_auth_methods import AuthMethod
from registry.errors import InvalidCommand
from registry.identity.login_rules import LoginRefused, parse_jwt_config
from registry.identity.oidc_config import parse_oidc_config
from registry.identity.oidc_messages import InvalidAnswer, parse_device_grant, parse_discovery
from registry.identity.oidc_state import new_sign_in, open_state, seal_state
from registry.limits.sign_ins import SignInBudget, request_route
from tests.support.identity.mock_oidc import CONFIG

OLD, NEW = OperatorKey(b"o" * 32), OperatorKey(b"n" * 32)


def method(**changes):
    return AuthMethod("corp", "oidc", config_json=orjson.dumps(CONFIG | changes))


@pytest.mark.parametrize(
    "changes",
    [
        {"OIDCDiscoveryURL": "http://idp.example"},
        {"OIDCClientID": ""},
        {"AllowedRedirectURIs": []},
        {"AllowedRedirectURIs": ["https://*.example/"]},
        {"AllowedRedirectURIs": ["javascript:alert(1)"]},
        {"AllowedRedirectURIs": ["https://ops.example/ui/#/"]},
        {"OIDCScopes": "email"},
        {"OIDCScopes": ['"email"']},
        {"VerboseOIDCLogging": "true"},
        {"OIDCClientAssertion": {"KeyAlgorithm": "RS256"}},
        {"BoundIssuer": "https://other.example"},
    ],
)
def test_invalid_setting_is_refused_by_name(changes):
    with pytest.raises(InvalidCommand, match=next(iter(changes))):
        parse_oidc_config(method(**changes))


def test_empty_settings_of_consuls_client_are_accepted():
    empty = {"JWKSURL": "", "ClockSkewLeeway": 0, "OIDCClientAssertion": None, "OIDCScopes": None}
    assert parse_oidc_config(method(**empty)) == parse_oidc_config(method())


def test_client_settings_in_a_jwt_method_name_the_right_type():
    with pytest.raises(InvalidCommand, match="it needs the type oidc"):
        parse_jwt_config(replace(method(), type="jwt"))


@pytest.mark.parametrize(
    ("uri", "is_allowed"),
    [
        ("http://localhost:1/oidc/callback", True),
        ("http://localhost/oidc/callback", True),
        ("https://ops.example/ui/", True),
        ("https://ops.example:8443/ui/", False),
        ("https://ops.example/ui/../x", False),
        ("http://localhost:8550/oidc/callback?next=a", False),
        ("http://localhost:8550@other.example/oidc/callback", False),
        ("http://localhost.other.example:8550/oidc/callback", False),
    ],
)
def test_only_the_port_of_a_loopback_redirect_may_differ(uri, is_allowed):
    assert parse_oidc_config(method()).allows_redirect(uri) == is_allowed


def test_state_opens_only_in_time_with_its_key_and_for_its_provider():
    sign_in = msgspec.structs.replace(new_sign_in(os.urandom, "nonce", ""), ends_ms=1000)
    state = seal_state(sign_in, method(), OLD)
    assert open_state(state, "nonce", method(OIDCScopes=["email"]), (NEW, OLD), 999) == sign_in
    for row, key, now_ms, cause in (
        (method(), OLD, 1000, "has expired"),
        (method(), NEW, 0, "is not from"),
        (method(OIDCDiscoveryURL="https://other.example"), OLD, 0, "is not from"),
        (method(OIDCClientID="other"), OLD, 0, "is not from"),
    ):
        with pytest.raises(LoginRefused, match=cause):
            open_state(state, "nonce", row, (key,), now_ms)


@pytest.mark.parametrize(
    "changes",
    [
        {"issuer": "https://idp.example/"},
        {"token_endpoint": "http://idp.example/token"},
        {"authorization_endpoint": "javascript:alert(1)"},
    ],
)
def test_discovery_needs_the_same_issuer_and_https(changes):
    url = "https://idp.example"
    document = {"issuer": url, "authorization_endpoint": url, "token_endpoint": url}
    assert parse_discovery(document, url).token == url
    with pytest.raises(InvalidAnswer, match=next(iter(changes))):
        parse_discovery(document | changes, url)


def test_device_grant_is_read_in_the_spellings_of_google_and_entra_id():
    said = {
        "device_code": "a",
        "user_code": "b",
        "verification_url": "https://a.example",
        "expires_in": "900",
    }
    grant = parse_device_grant(said)
    assert (grant.uri, grant.lifetime_s, grant.interval_s) == ("https://a.example", 900, 5)


def test_caller_that_forges_hops_leaves_half_of_its_proxys_budget():
    budget = SignInBudget()
    taken = sum(budget.take(request_route("proxy", f"192.0.2.{it}, 198.51.100.1"), 0) for it in range(200))
    assert taken == 30
    assert budget.take(request_route("proxy", "198.51.100.2"), 0)
