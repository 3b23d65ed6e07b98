"""An OpenID Connect provider on loopback that can be told to misbehave."""

import asyncio
import base64
import hashlib
import json
import secrets
import ssl
import time
from contextlib import suppress
from pathlib import Path
from urllib.parse import parse_qsl, unquote_plus, urlsplit

from registry.identity.oidc_messages import DEVICE_CODE_CHARS_MAX
from tests.support.identity import tokens
from tests.support.identity.key_server import KeyServer, answer

CLIENT, SECRET = "weft", "s3cret/with+odd=signs"
REDIRECT = "http://localhost:8550/oidc/callback"
DISCOVERY = "/.well-known/openid-configuration"
DEVICE_CODE = "d" * DEVICE_CODE_CHARS_MAX
CONFIG = {
    "OIDCDiscoveryURL": "https://idp.example",
    "OIDCClientID": CLIENT,
    "OIDCClientSecret": SECRET,
    "AllowedRedirectURIs": [REDIRECT, "https://ops.example/ui/"],
}


class MockProvider(KeyServer):
    """In `discovery`, `claims` and `device`, a value of None removes the key."""

    def __init__(self, folder):
        super().__init__(folder)
        self.secret = SECRET
        self.discovery, self.claims, self.device = {}, {}, {}
        self.userinfo = {"sub": "ada", "groups": ["ops"]}
        self.sign = tokens.token
        self.forced = {}  # by path: status and document, or None for silence
        self.device_error = "authorization_pending"
        self.requests = []  # path, form and Authorization
        self.has_public_devices = False  # as Entra ID
        self._codes, self._device_challenges = {}, set()

    @property
    def url(self):
        return f"https://localhost:{self.port}"

    def config(self, **changes):
        return {
            **CONFIG,
            "OIDCDiscoveryURL": self.url,
            "OIDCDiscoveryCACert": Path(self.trust).read_text().partition("-----BEGIN PRIVATE")[0],
            "JWTSupportedAlgs": ["ES256"],
            "ClaimMappings": {"email": "email"},
            "ListClaimMappings": {"groups": "groups"},
        } | changes

    def authorize(self, auth_url):
        """The user signs in. Returns the redirect's parameters, as fields of the callback."""
        query, code = dict(parse_qsl(urlsplit(auth_url).query)), secrets.token_hex(8)
        self._codes[code] = query
        return {"State": query["state"], "Code": code, "Iss": self.url}

    def count(self, path):
        return sum(it[0] == path for it in self.requests)

    async def _serve(self, reader, writer):
        self._writers.append(writer)
        with suppress(ConnectionError, asyncio.IncompleteReadError, ssl.SSLError):
            start, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = dict(it.split(": ", 1) for it in lines)
            form = dict(parse_qsl((await reader.readexactly(int(headers.get("Content-Length", 0)))).decode()))
            request = start.split()[1], form, headers.get("Authorization", "")
            self.requests.append(request)
            if said := self.forced[request[0]] if request[0] in self.forced else self._answer(*request):
                writer.write(answer(json.dumps(said[1]).encode(), f"{said[0]} Status"))
            await reader.read()
        self._writers = [it for it in self._writers if it is not writer]
        writer.transport.abort()

    def _answer(self, path, form, authorization):
        if path.endswith(DISCOVERY):
            names = "authorization", "token", "userinfo", "device_authorization"
            endpoints = {f"{it}_endpoint": f"{self.url}/{it}" for it in names}
            own = {"issuer": self.url + path.removesuffix(DISCOVERY), "jwks_uri": f"{self.url}/keys"}
            return 200, _merged(own | endpoints, self.discovery)
        if path == "/keys":
            return 200, json.loads(tokens.jwks("p256"))
        if path == "/userinfo":
            return (200, self.userinfo) if authorization == "Bearer access" else (401, {})
        basic = map(unquote_plus, base64.b64decode(authorization.removeprefix("Basic ")).decode().split(":"))
        client = tuple(basic) if authorization else (form.get("client_id"), form.get("client_secret"))
        if authorization and "client_id" in form:  # as Okta
            return 401, {"error": "invalid_request", "error_description": "two credentials"}
        if client != (CLIENT, None if self.has_public_devices and "code" not in form else self.secret):
            return 401, {"error": "invalid_client", "error_description": f"got {client[1]}"}
        digest = hashlib.sha256(form.get("code_verifier", "").encode()).digest()
        challenge = base64.urlsafe_b64encode(digest).decode().rstrip("=")
        if path == "/device_authorization":
            self._device_challenges.add(form["code_challenge"])  # as Keycloak, if a client requires PKCE
            grant = {"device_code": DEVICE_CODE, "user_code": "ABCD-EFGH", "expires_in": 300}
            return 200, _merged(grant | {"verification_uri": f"{self.url}/device"}, self.device)
        if form.get("device_code") == DEVICE_CODE and challenge in self._device_challenges:
            return (400, {"error": self.device_error}) if self.device_error else self._tokens(None)
        asked = self._codes.pop(form.get("code"), {})
        proof = "S256", challenge, form.get("redirect_uri")
        if proof != tuple(map(asked.get, ("code_challenge_method", "code_challenge", "redirect_uri"))):
            return 400, {"error": "invalid_grant"}
        return self._tokens(asked["nonce"])

    def _tokens(self, nonce):
        now = int(time.time())
        own = {"iss": self.url, "aud": CLIENT, "iat": now, "exp": now + 3600, "nonce": nonce}
        claims = _merged(own | {"sub": "ada", "email": "ada@example.com"}, self.claims)
        self.id_token = self.sign(claims)
        return 200, {"id_token": self.id_token, "access_token": "access"}


def _merged(document, changes):
    return {key: it for key, it in (document | changes).items() if it is not None}
