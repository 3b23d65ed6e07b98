"""`/v1/acl/oidc/*`: sign-in at an OpenID Connect provider, in a browser or by the device flow (RFC 8628)."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Annotated, Any, NotRequired, TypedDict

import structlog
from msgspec.structs import replace
from multidict import CIMultiDict

from weft.answers import acl as answers
from weft.answers.marks import NEEDED

from ...catalog.tables.acl_auth_methods import AUTH_METHODS, OIDC, AuthMethod
from ...catalog.tables.acl_binding_rules import method_rules
from ...catalog.tables.acl_tokens import Token
from ...catalog.tables.used_sign_ins import is_used
from ...errors import Conflict, InvalidCommand
from ...identity import login_rules, oidc_messages
from ...identity.client_secrets import open_client_secret
from ...identity.errors import ProviderFailed, SignInPending
from ...identity.login_failures import explain_no_grants
from ...identity.login_rules import LoginRefused
from ...identity.oidc_config import OidcConfig, parse_oidc_config
from ...identity.oidc_messages import SLOW_DOWN, quoted
from ...identity.oidc_state import LIFETIME_S, SignIn, new_sign_in, open_state, seal_state
from ...limits.errors import TooManySignIns
from ...limits.sign_ins import request_route
from ..http.declare import Routes
from ..http.errors import BadRequest, Forbidden
from ..http.handling import Call
from ..http.operation import INTERNAL, Status, Text
from ..http.origin import FORWARDED_FOR
from ..http.permission import OPEN
from ..http.respond import Reply
from ..http.route import sign_in_step
from . import views
from .context import latest_state, require_acls
from .login import Meta, create_token, describe, find_method, verify_claims

log = structlog.get_logger(__name__)

ACCEPTED = 202
_NO_STORE = {"Cache-Control": "no-store"}
_USED = "this sign-in has been completed already; sign in again"

ROUTES = Routes("acl", before=require_acls)
UI_ROUTES = Routes("acl")
_FAILS = Status(502, Annotated[Text, "The provider has failed."])
_ORIGIN = "token created via OIDC login"


class OidcAuthUrlRequest(TypedDict):
    AuthMethod: Annotated[str, NEEDED]
    RedirectURI: Annotated[
        str, "One of the method's `AllowedRedirectURIs`. The port of a loopback address may differ.", NEEDED
    ]
    ClientNonce: Annotated[str, "A random secret. The callback needs the same."]
    Meta: Meta


class OidcDeviceRequest(TypedDict):
    AuthMethod: Annotated[str, NEEDED]
    ClientNonce: Annotated[str, "A random secret. Each poll needs the same."]
    Meta: Meta


class OidcPollRequest(TypedDict):
    AuthMethod: Annotated[str, NEEDED]
    State: Annotated[str, NEEDED]
    ClientNonce: str


_Redirected = Annotated[
    str, "From the provider's redirect. A state lasts ten minutes, and gives one token.", NEEDED
]
_Iss = Annotated[
    str, "The redirect's `iss` (RFC 9207), or empty if it has none. Without this field, it is not checked."
]


class OidcCallbackRequest(TypedDict):
    AuthMethod: Annotated[str, NEEDED]
    State: _Redirected
    Code: _Redirected
    ClientNonce: str
    Iss: NotRequired[_Iss]


@dataclass(frozen=True, slots=True)
class Completion:
    """The request that completes a sign-in. `code` is the authorization code, and "" in the device flow."""

    method: str
    state: str = field(repr=False)
    client_nonce: str = field(repr=False)
    code: str = field(default="", repr=False)
    iss: str | None = None


@UI_ROUTES.add("GET /v1/internal/ui/oidc-auth-methods", OPEN, list[answers.OidcMethod], INTERNAL)
async def list_methods(call: Call) -> Reply:
    """List the names of the OIDC auth methods."""
    rows = latest_state(call)[AUTH_METHODS].values() if call.parts.server.authenticator else ()
    offered = (row for row in rows if row.type == OIDC)
    return call.json(
        [answers.OidcMethod(Name=method.name, DisplayName=method.display_name) for method in offered]
    )


@ROUTES.add("POST /v1/acl/oidc/auth-url", OPEN, answers.OidcAuthUrl, _FAILS, sign_in_step)
async def auth_url(call: Call, body: OidcAuthUrlRequest) -> Reply:
    """Begin an OIDC sign-in in a browser."""
    description = describe(body["Meta"], _ORIGIN)
    redirect_uri = body["RedirectURI"]
    method, config = _find_oidc_method(call, body["AuthMethod"])
    if not config.allows_redirect(redirect_uri):
        raise BadRequest(
            f"RedirectURI: {quoted(redirect_uri)} is not allowed; add it to the auth method's "
            "AllowedRedirectURIs, and to the client at the provider"
        )
    endpoints = await call.parts.server.oidc.endpoints(config.provider)
    ends_ms = call.parts.writer.now_ms() + LIFETIME_S * 1000
    sign_in = new_sign_in(call.parts.entropy, body["ClientNonce"], description)
    sign_in = replace(sign_in, ends_ms=ends_ms, redirect_uri=redirect_uri)
    url = oidc_messages.authorization_url(endpoints, config, sign_in, _seal(call, sign_in, method))
    return call.json(answers.OidcAuthUrl(AuthURL=url), _NO_STORE)


@ROUTES.add("POST /v1/acl/oidc/callback", OPEN, answers.Token, _FAILS)
async def callback(call: Call, body: OidcCallbackRequest) -> Reply:
    """Exchange the provider's redirect for a token."""
    return _token_reply(call, *await token_for_sign_in(call, to_completion(body)))


@ROUTES.add("POST /v1/acl/oidc/device-auth", OPEN, answers.OidcDeviceGrant, _FAILS, sign_in_step)
async def device_auth(call: Call, body: OidcDeviceRequest) -> Reply:
    """Begin an OIDC sign-in on a device."""
    description = describe(body["Meta"], _ORIGIN)
    method, config = _find_oidc_method(call, body["AuthMethod"])
    providers = call.parts.server.oidc
    if not (await providers.endpoints(config.provider)).device:
        raise BadRequest(f"{config.provider.url} offers no device flow; sign in with a browser")
    if not providers.polls.take(_route(call), call.parts.clock.monotonic()):
        raise TooManySignIns
    sign_in = new_sign_in(call.parts.entropy, body["ClientNonce"], description)
    with _as_forbidden():
        grant = await providers.begin_device_flow(config, _client_secret(call, method), sign_in)
    ends_ms = call.parts.writer.now_ms() + grant.lifetime_s * 1000
    sign_in = replace(sign_in, ends_ms=ends_ms, device_code=grant.device_code)
    shown: answers.OidcDeviceGrant = {
        "State": _seal(call, sign_in, method),
        "UserCode": grant.user_code,
        "VerificationURI": grant.uri,
        "VerificationURIComplete": grant.complete_uri,
        "ExpiresIn": grant.lifetime_s,
        "Interval": grant.interval_s,
    }
    return call.json(shown, _NO_STORE)


@ROUTES.add(
    "POST /v1/acl/oidc/device-token",
    OPEN,
    answers.Token,
    Status(ACCEPTED, answers.OidcPending),
    _FAILS,
    sign_in_step,
)
async def device_token(call: Call, body: OidcPollRequest) -> Reply:
    """Poll for the token of a device."""
    asked = Completion(body["AuthMethod"], body["State"], body["ClientNonce"])
    try:
        return _token_reply(call, *await token_for_sign_in(call, asked))
    except SignInPending as pending:
        return replace(call.json(answers.OidcPending(Status=str(pending))), status=ACCEPTED)


async def token_for_sign_in(call: Call, asked: Completion, ttl_ms_max: int = 0) -> tuple[Token, str]:
    """Completes an OIDC sign-in: redeems its code, verifies the ID token and creates an ACL token.

    Returns the new token and its secret. Raises Forbidden, ProviderFailed, SignInPending.
    """
    method, config = _find_oidc_method(call, asked.method)
    with _as_forbidden():
        sign_in = _open(call, asked, method)
        tokens = await _redeem(call, asked, sign_in, method, config)
        # The provider has authenticated the caller, so anonymous clients cannot cause the log lines below.
        try:
            claims = await _verified_claims(call, tokens, sign_in, config)
            return await _grant(call, claims, sign_in, method, ttl_ms_max)
        except LoginRefused as error:
            cause = str(error).replace("bearer token", "ID token")
            log.warning("OIDC sign-in failed", auth_method=method.name, error=cause, **error.details)
            raise LoginRefused(cause) from None


def _open(call: Call, asked: Completion, method: AuthMethod) -> SignIn:
    keys = require_acls(call).operator_keys
    now_ms = call.parts.writer.now_ms()
    sign_in = open_state(asked.state, asked.client_nonce, method, keys, now_ms)
    if bool(sign_in.device_code) == bool(asked.code):
        raise LoginRefused("the state is from the other flow; sign in again")
    if is_used(latest_state(call), sign_in.row):
        raise LoginRefused(_USED)
    return sign_in


async def _redeem(
    call: Call, asked: Completion, sign_in: SignIn, method: AuthMethod, config: OidcConfig
) -> tuple[str, str]:
    """Exchanges the authorization or device code for the ID token and the access token, rate-limited."""
    providers = call.parts.server.oidc
    monotonic = call.parts.clock.monotonic
    oidc_messages.check_response_issuer(asked.iss, await providers.endpoints(config.provider), config)
    budget = providers.polls if sign_in.device_code else providers.callbacks
    if not budget.take(_route(call), monotonic()):
        raise SignInPending(SLOW_DOWN) if sign_in.device_code else TooManySignIns
    form = oidc_messages.token_request(sign_in, asked.code)
    tokens = await providers.redeem(config, _client_secret(call, method), form)
    budget.refund(_route(call), monotonic())
    return tokens


async def _verified_claims(
    call: Call, tokens: tuple[str, str], sign_in: SignIn, config: OidcConfig
) -> dict[str, Any]:
    id_token, access_token = tokens
    claims = await verify_claims(call, id_token, config.jwt)
    oidc_messages.check_id_token(claims, config, sign_in)
    try:
        userinfo = await call.parts.server.oidc.userinfo(config.provider, access_token)
    except ProviderFailed:
        if login_rules.lacks_mapped_claim(claims, config.jwt):  # a test for its absence would match
            raise
        return claims
    return claims if userinfo is None else oidc_messages.merge_userinfo(claims, userinfo)


async def _grant(
    call: Call, claims: dict[str, Any], sign_in: SignIn, method: AuthMethod, ttl_ms_max: int
) -> tuple[Token, str]:
    config = parse_oidc_config(method)
    if config.is_verbose:
        shown = {name: value for name, value in claims.items() if name != "nonce"}
        log.info("OIDC claims received", auth_method=method.name, claims=shown)
    bearer = login_rules.map_claims(claims, config.jwt, name=oidc_messages.person_name(claims))
    try:
        return await create_token(call, method, bearer, sign_in.description, ttl_ms_max, sign_in.row)
    except (LoginRefused, InvalidCommand) as error:  # the latter: a claim makes an invalid BindName
        state = latest_state(call)
        raise explain_no_grants(
            error, claims, bearer, config.jwt, method_rules(state, method), state
        ) from None
    except Conflict:  # another request with the same state came first
        raise LoginRefused(_USED) from None


def _find_oidc_method(call: Call, name: str) -> tuple[AuthMethod, OidcConfig]:
    method = find_method(call, name)
    if method.type != OIDC:
        raise BadRequest(f"auth method {name!r} has the type {method.type}; log in with a bearer token")
    return method, parse_oidc_config(method)


@contextmanager
def _as_forbidden() -> Iterator[None]:
    try:
        yield
    except LoginRefused as error:
        raise Forbidden(f"Permission denied: {error}") from None


def _seal(call: Call, sign_in: SignIn, method: AuthMethod) -> str:
    return seal_state(sign_in, method, require_acls(call).operator_keys[0])


def _client_secret(call: Call, method: AuthMethod) -> str:
    return open_client_secret(method, require_acls(call).secret_box(latest_state(call)))


def _route(call: Call) -> list[str]:
    return request_route(call.source, ",".join(CIMultiDict(call.headers).getall(FORWARDED_FOR, ())))


def _token_reply(call: Call, row: Token, secret: str) -> Reply:
    return call.json(views.render_token(row, latest_state(call), secret), _NO_STORE)


def to_completion(body: OidcCallbackRequest) -> Completion:
    if not body["Code"]:
        raise BadRequest("Code: must be the parameter `code` of the provider's redirect")
    return Completion(body["AuthMethod"], body["State"], body["ClientNonce"], body["Code"], body.get("Iss"))
