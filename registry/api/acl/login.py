"""`/v1/acl/login` and `/v1/acl/logout`: exchange a bearer token for an ACL token, and revoke it."""

from dataclasses import replace
from functools import partial
from typing import Annotated, Any, TypedDict

from ca.sealing import NONCE_BYTES
from weft.answers import acl as answers
from weft.answers.marks import NEEDED, Limit
from weft.protocol.peers import split_qualified

from ...acl.access import Access
from ...catalog.acl_rules import Mode
from ...catalog.cross_table.acl import delete_acl, set_acl
from ...catalog.tables.acl_auth_methods import AUTH_METHODS, OIDC, AuthMethod
from ...catalog.tables.acl_binding_rules import BINDING_RULES, method_rules
from ...catalog.tables.acl_tokens import Login, Token, get_token
from ...catalog.tables.used_sign_ins import UsedSignIn
from ...catalog.upgrade_gate import is_upgraded
from ...identity import login_rules
from ...identity.errors import TokenUnknown
from ...identity.login_claims import claims_to_keep, seal_claims
from ...identity.login_rules import Bearer, JwtConfig, LoginRefused, NotSigned
from ...replica.attempts import rely_on, run_attempts
from ..http.declare import Routes
from ..http.errors import BadRequest, Forbidden
from ..http.handling import Call
from ..http.operation import Rights
from ..http.permission import IN_HANDLER, OPEN
from ..http.respond import Reply
from ..ids import generate_id
from . import views
from .context import client_secret, latest_state, not_found_error, require_acls
from .warnings import token_peers, warns_of

META_PAIRS_MAX = 64

ROUTES = Routes("acl", before=require_acls)
Meta = Annotated[dict[str, str], "It goes into the token's description, unverified."]
_FROM_LOGIN = Rights("none, but the token must come from a login in this cluster")


class LoginRequest(TypedDict):
    AuthMethod: Annotated[str, NEEDED]
    BearerToken: Annotated[str, "The JWT.", NEEDED, Limit(None)]
    Meta: Meta


@ROUTES.add("POST /v1/acl/login", OPEN, answers.Token)
async def login(call: Call, body: LoginRequest) -> Reply:
    """Exchange a JWT for a token."""
    description = describe(body["Meta"], "token created via login")
    row, secret = await token_for_bearer(call, body["AuthMethod"], body["BearerToken"], description)
    return call.json(views.render_token(row, latest_state(call), secret))


async def token_for_bearer(
    call: Call, name: str, bearer_token: str, description: str, ttl_ms_max: int = 0
) -> tuple[Token, str]:
    """Logs in with the auth method `name`, and returns the new token and its secret. Raises Forbidden."""
    method = find_method(call, name)
    if method.type == OIDC:  # an ID token alone proves neither the nonce nor the client
        raise BadRequest(
            f"auth method {name!r} has the type oidc, and takes no bearer token; sign in at its provider "
            f"with: weft login --method {name}"
        )
    config = login_rules.parse_jwt_config(method)
    try:
        bearer = login_rules.map_claims(await verify_claims(call, bearer_token, config), config)
        return await create_token(call, method, bearer, description, ttl_ms_max)
    except LoginRefused as error:
        raise Forbidden(f"Permission denied: {error}") from None


def find_method(call: Call, name: str) -> AuthMethod:
    """Returns the auth method with this name. Raises Forbidden if there is none."""
    if (method := latest_state(call)[AUTH_METHODS].get((name,))) is None:
        raise Forbidden(f"ACL not found: auth method {name[:128]!r} not found")
    return method


async def create_token(
    call: Call,
    method: AuthMethod,
    bearer: Bearer,
    description: str,
    ttl_ms_max: int,
    sign_in: UsedSignIn | None = None,
) -> tuple[Token, str]:
    """Applies the binding rules to the claims that `method` has verified, and stores a new token.

    Returns the token and its secret. Raises LoginRefused, Forbidden, and Conflict if a token was already
    issued for the OIDC sign-in `sign_in`.
    """
    attempt = partial(_store_token, call, method, bearer, description, ttl_ms_max, sign_in)
    return await run_attempts(call.parts.log.view, attempt)  # the provider must not be asked again


async def _store_token(
    call: Call,
    method: AuthMethod,
    bearer: Bearer,
    description: str,
    ttl_ms_max: int,
    sign_in: UsedSignIn | None,
) -> tuple[Token, str]:
    state = latest_state(call)
    now_ms = call.parts.writer.now_ms()
    verified_by = method.config_json
    method = find_method(call, method.name)
    if method.config_json != verified_by:  # the provider may have taken seconds
        raise Forbidden("Permission denied: the auth method has just changed; log in again")
    config = login_rules.parse_jwt_config(method)
    rules = [rule for rule in method_rules(state, method) if not login_rules.unmapped_names(rule, config)]
    grants = login_rules.apply_binding_rules(rules, bearer, state, call.parts.datacenter)
    accessor = generate_id(call)
    secret = generate_id(call)
    ttl_ms = min(filter(None, (method.max_token_ttl_ms, ttl_ms_max)), default=0)
    box = require_acls(call).secret_box(call.parts.log.view())
    granting = [
        rule for rule in rules if login_rules.rule_grants([rule], bearer, state, call.parts.datacenter)
    ]
    rely_on(AUTH_METHODS, method.name)
    for rule in granting:
        rely_on(BINDING_RULES, rule.id)
    row = Token(
        accessor,
        box.seal(secret, accessor, call.parts.entropy(NONCE_BYTES)),
        description,
        grants,
        local=not method.is_global,
        auth_method=method.name,
        expires_ms=now_ms + ttl_ms if ttl_ms else 0,
        login=Login(bearer.issuer, bearer.subject, tuple(rule.id for rule in granting)),
        login_name=bearer.name,
    )
    if is_upgraded(state):  # 0.6.0 lacks the field
        sealed = seal_claims(claims_to_keep(bearer, config), secret, call.parts.entropy(NONCE_BYTES))
        row = replace(row, sealed_claims=sealed)
    await call.parts.writer.propose(lambda stamp: set_acl(stamp, [row], Mode.CREATE, sign_in=sign_in))
    written = get_token(latest_state(call), accessor)
    if written is None:  # deleted concurrently
        raise not_found_error("token")
    return written, secret


async def verify_claims(call: Call, token: str, config: JwtConfig) -> dict[str, Any]:
    """Verifies the JWT, with newer remote keys if needed. Raises LoginRefused, KeysUnreachable."""
    now_s = call.parts.writer.now_ms() / 1000
    if config.remote is None:
        return login_rules.verify_claims(token, config, now_s)
    keys = await call.parts.server.key_sets.keys(config.remote)
    try:
        return login_rules.verify_claims(token, replace(config, keys=keys), now_s)
    except NotSigned:
        newer = await call.parts.server.key_sets.refresh(config.remote, keys)
        return login_rules.verify_claims(token, replace(config, keys=newer), now_s)


def describe(meta: dict[str, str], origin: str) -> str:
    """Returns the new token's description: `origin`, then the request's `Meta` pairs, as in Consul."""
    if len(meta) > META_PAIRS_MAX:
        raise Forbidden("Permission denied: too much metadata")
    shown = ",".join(f"{key}={value}" for key, value in meta.items())
    return f"{origin}: {shown}"[:256] if shown else origin


@ROUTES.add("POST /v1/acl/logout", IN_HANDLER, bool, _FROM_LOGIN, warns_of(token_peers))
async def logout(call: Call) -> Reply:
    """Delete the request's own token."""
    if home := split_qualified(call.caller.accessor_id)[1]:
        raise Forbidden(f"This token is from {home}: log out there, which revokes it in all clusters")
    row = get_token(latest_state(call), call.caller.accessor_id)
    if row is None or call.caller.is_anonymous or not client_secret(call):  # spare a default token
        raise TokenUnknown("ACL not found")
    if not row.auth_method:
        raise call.caller.denied_error(f"acl:{Access.WRITE.word}")
    await call.parts.writer.propose(lambda stamp: delete_acl(stamp, token=row.accessor_id))
    return call.json(True)
