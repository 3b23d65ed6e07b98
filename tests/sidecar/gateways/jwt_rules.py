"""A JWT provider, rules that ask for its tokens, and headers that carry them."""

import base64

from tests.support.tokens import jwks, token

PROVIDER = {
    "Kind": "jwt-provider",
    "Name": "idp",
    "JSONWebKeySet": {"Local": {"JWKS": base64.b64encode(jwks("p256").encode()).decode()}},
    "Forwarding": {"HeaderName": "x-claims"},
}


def asks(**claims):
    verify = [{"Path": [name], "Value": value} for name, value in claims.items()]
    return {"Providers": [{"Name": "idp", "VerifyClaims": verify}]}


def bearing(**claims):
    return {"authorization": f"Bearer {token(claims)}"}
