"""A JWT provider, rules that ask for its tokens, and headers that carry them."""

import base64

from tests.support.identity.tokens import jwks, token

PROVIDER = {
    "Kind": "jwt-provider",
    "Name": "idp",
    "Audiences": ["*"],
    "JSONWebKeySet": {"Local": {"JWKS": base64.b64encode(jwks("p256").encode()).decode()}},
    "Forwarding": {"HeaderName": "x-claims"},
}


def asks(**claims):
    verify = [{"Path": [name], "Value": value} for name, value in claims.items()]
    return {"Providers": [{"Name": "idp", "VerifyClaims": verify}]}


def bearing(**claims):
    return {"authorization": f"Bearer {token(claims)}"}


def requires(test):
    """A requirement that applies `test` to the claim `scope`."""
    return {"Providers": [{"Name": "idp", "VerifyClaims": [{"Path": ["scope"], **test}]}]}


CLAIM_VALUES = [
    *("read", "read write", "write read", "a read b", " read", "reader", "a.read b", "READ", "a\tread", ""),
    *(["write", "read"], ["read write"], {"read": "read"}, None),
    *(True, False, "true", "false", 1, 0, [True]),
]
CLAIM_TESTS = [
    ({"Value": "read"}, ["read", ["write", "read"]]),
    ({"Value": "true"}, ["true"]),
    ({"Word": "read"}, ["read", "read write", "write read", "a read b", " read", ["write", "read"]]),
    ({"Boolean": True}, [True]),
    ({"Boolean": False}, [False]),
]
"""Each test of a claim, with those of CLAIM_VALUES that pass it."""
