"""Builds the requests of an OpenID Connect client, and validates the provider's responses. Sans-IO.

Follows OpenID Connect Core 1.0 and Discovery 1.0, RFC 6749 (OAuth), RFC 8628 (devices) and RFC 9207 (`iss`).
"""

import base64
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote, quote_plus, urlencode, urlsplit

from weft.answers import Json
from weft.kernel.errors import UsageError
from weft.kernel.escape import printable

from ..acl.key_set import URL_CHARS_MAX
from ..acl.secrets import HIDDEN
from .login_rules import LoginRefused
from .oidc_config import OidcConfig
from .oidc_state import SignIn

DEVICE_GRANT = "urn:ietf:params:oauth:grant-type:device_code"
PENDING = "authorization_pending"
SLOW_DOWN = "slow_down"
DEVICE_LIFETIME_S_MAX = 1800  # the longest that the large providers grant
DEVICE_CODE_CHARS_MAX = 4096  # Entra ID's have about 1,000
USER_CODE_CHARS_MAX = 64
INTERVAL_S = 5  # between two polls, unless the provider says otherwise
NAME_CHARS_MAX = 128  # of a person's name, which each audit line repeats
QUOTE_CHARS_MAX = 200  # of a provider's text in an error message
REFUSALS = {
    "invalid_grant": "the provider refuses the code, which is wrong, used or too old; sign in again",
    "access_denied": "the sign-in was denied at the provider",
    "expired_token": "the sign-in has expired; sign in again",
    "invalid_scope": "the provider refuses a scope; correct the auth method's OIDCScopes",
    "unauthorized_client": "the provider does not allow this client to sign in so; check the client there",
}


class InvalidAnswer(UsageError):
    """Expected. The provider's answer breaks the protocol."""


@dataclass(frozen=True, slots=True)
class Endpoints:
    """The parts of a discovery document that a sign-in needs. An endpoint that the provider lacks is ""."""

    authorization: str
    token: str
    userinfo: str
    device: str
    takes_basic_auth: bool
    sends_iss: bool


@dataclass(frozen=True, slots=True)
class DeviceGrant:
    device_code: str = field(repr=False)
    user_code: str
    uri: str
    complete_uri: str
    lifetime_s: int
    interval_s: int


def parse_discovery(document: Mapping[str, Any], url: str) -> Endpoints:
    """Parses the discovery document of the issuer `url`. Raises InvalidAnswer."""
    if document.get("issuer") != url:
        raise InvalidAnswer(
            f"its issuer is {quoted(document.get('issuer'))}; OIDCDiscoveryURL must be exactly the issuer"
        )
    methods = document.get("token_endpoint_auth_methods_supported")
    methods = methods if isinstance(methods, list) else []
    return Endpoints(
        authorization=_get_url(document, "authorization_endpoint"),
        token=_get_url(document, "token_endpoint"),
        userinfo=_get_url(document, "userinfo_endpoint", is_optional=True),
        device=_get_url(document, "device_authorization_endpoint", is_optional=True),
        takes_basic_auth="client_secret_basic" in methods or "client_secret_post" not in methods,
        sends_iss=document.get("authorization_response_iss_parameter_supported") is True,
    )


def _get_url(document: Mapping[str, Any], name: str, *, is_optional: bool = False) -> str:
    url = document.get(name)
    if is_optional and not url:
        return ""
    try:
        if isinstance(url, str) and len(url) <= URL_CHARS_MAX and re.fullmatch(r"https://[!-~]+", url):
            parts = urlsplit(url)
            if parts.hostname and parts.port != 0 and parts.username is None:
                return url
    except ValueError:
        pass
    raise InvalidAnswer(f"its {name} must be an https:// URL")


def quoted(value: object) -> str:
    return f"'{printable(str(value))[:QUOTE_CHARS_MAX]}'"


def without_secret(text: str, secret: str) -> str:
    """Removes the client secret from a provider's error text, which may quote the request."""
    for spelling in (secret, quote(secret, safe=""), quote_plus(secret)):
        text = text.replace(spelling, HIDDEN)
    return text


def requested_access(config: OidcConfig, sign_in: SignIn) -> dict[str, str]:
    """Returns the parameters that begin a sign-in in either flow: scope, ACR values and PKCE challenge.

    RFC 8628 has no PKCE, but a Keycloak client that requires PKCE does so for devices too.
    """
    acr = {"acr_values": config.acr_values} if config.acr_values else {}
    pkce = {"code_challenge": sign_in.code_challenge, "code_challenge_method": "S256"}
    return {"scope": config.scope, **acr, **pkce}


def authorization_url(endpoints: Endpoints, config: OidcConfig, sign_in: SignIn, state: str) -> str:
    query = requested_access(config, sign_in) | {
        "client_id": config.client_id,
        "response_type": "code",
        "redirect_uri": sign_in.redirect_uri,
        "state": state,
        "nonce": sign_in.nonce,
    }
    separator = "&" if "?" in endpoints.authorization else "?"
    return endpoints.authorization + separator + urlencode(query, quote_via=quote)


def token_request(sign_in: SignIn, code: str) -> dict[str, str]:
    if sign_in.device_code:
        grant = {"grant_type": DEVICE_GRANT, "device_code": sign_in.device_code}
    else:
        grant = {"grant_type": "authorization_code", "code": code, "redirect_uri": sign_in.redirect_uri}
    return grant | {"code_verifier": sign_in.code_verifier}


def basic_credentials(client_id: str, secret: str) -> str:
    """Returns the client's credentials for HTTP Basic authentication, in Base64.

    The id and the secret are percent-encoded first (RFC 6749, section 2.3.1).
    """
    return base64.b64encode(f"{quote(client_id, safe='')}:{quote(secret, safe='')}".encode()).decode()


def check_response_issuer(iss: str | None, endpoints: Endpoints, config: OidcConfig) -> None:
    """Raises LoginRefused if the redirect's `iss` is wrong, or empty although the provider always sends it.

    `iss` is None if the client does not pass it on, as Consul's does not. It is then not checked.
    """
    if iss and iss != config.provider.url:
        raise LoginRefused(f"the redirect is from the issuer {quoted(iss)}, not from {config.provider.url}")
    if iss == "" and endpoints.sends_iss:
        raise LoginRefused("the redirect lacks the parameter iss, which this provider always sends")


def parse_device_grant(document: Json) -> DeviceGrant:
    """Parses a device authorization response (RFC 8628, section 3.2). Raises InvalidAnswer.

    Google calls the address `verification_url`.
    """
    document = {"verification_uri": document.get("verification_url"), **document}
    return DeviceGrant(
        device_code=get_text(document, "device_code", DEVICE_CODE_CHARS_MAX),
        user_code=get_text(document, "user_code", USER_CODE_CHARS_MAX),
        uri=_get_url(document, "verification_uri"),
        complete_uri=_get_url(document, "verification_uri_complete", is_optional=True),
        lifetime_s=_get_seconds(document, "expires_in", DEVICE_LIFETIME_S_MAX),
        interval_s=_get_seconds(document, "interval", INTERVAL_S),
    )


def get_text(document: Json, name: str, chars_max: int) -> str:
    """Returns the field `name` if it is a non-empty, printable ASCII string, or raises InvalidAnswer."""
    text = document.get(name)
    if isinstance(text, str) and len(text) > chars_max:
        raise InvalidAnswer(f"its {name} has over {chars_max} characters; let it hold fewer claims")
    if not (isinstance(text, str) and text and text.isascii() and text.isprintable()):
        raise InvalidAnswer(f"its answer has no valid {name}")
    return text


def _get_seconds(document: Json, name: str, default_s: int) -> int:
    text = str(document.get(name))  # older endpoints of Entra ID send numbers as strings
    return min(int(text), DEVICE_LIFETIME_S_MAX) if re.fullmatch(r"[1-9][0-9]{0,8}", text) else default_s


def check_id_token(claims: Json, config: OidcConfig, sign_in: SignIn) -> None:
    """Makes the checks that an ID token needs beyond those of any JWT (Core, section 3.1.3.7). Raises
    LoginRefused."""
    audiences = claims["aud"] if isinstance(claims.get("aud"), list) else [claims.get("aud")]
    if config.client_id not in audiences:
        raise LoginRefused(f"the ID token's audience is {quoted(claims.get('aud'))}, not the OIDCClientID")
    if claims.get("azp", config.client_id if len(audiences) == 1 else None) != config.client_id:
        raise LoginRefused("the ID token was issued to another client: its azp is not the OIDCClientID")
    if claims.get("exp") is None or not (isinstance(claims.get("sub"), str) and claims["sub"]):
        raise LoginRefused("the ID token must have the claims exp and sub")
    if not sign_in.device_code and claims.get("nonce") != sign_in.nonce:
        raise LoginRefused("the ID token's nonce is not that of this sign-in")
    if config.acr_values and claims.get("acr") not in config.acr_values.split():  # a user can edit the URL
        raise LoginRefused(f"the ID token's acr is {quoted(claims.get('acr'))}, not one of the OIDCACRValues")


def merge_userinfo(claims: Json, userinfo: Json) -> dict[str, Any]:
    """Returns the ID token's `claims`, plus the claims of `userinfo` that they lack.

    Raises LoginRefused if the two have different subjects (Core, section 5.3.2).
    """
    if userinfo.get("sub") != claims["sub"]:
        raise LoginRefused("the provider's userinfo is about another subject than the ID token")
    merged = {**userinfo, **claims}
    if isinstance(userinfo.get("_claim_names"), dict) and isinstance(claims.get("_claim_names"), dict):
        merged["_claim_names"] = userinfo["_claim_names"] | claims["_claim_names"]  # each may withhold others
    return merged


def person_name(claims: Json) -> str:
    """Returns a name to show beside the claim `sub`, which at most providers is an opaque id, or ""."""
    names = (claims.get(claim) for claim in ("preferred_username", "email", "name"))
    name = next((candidate for candidate in names if isinstance(candidate, str) and candidate), "")
    return "" if name == claims["sub"] else printable(name)[:NAME_CHARS_MAX]
