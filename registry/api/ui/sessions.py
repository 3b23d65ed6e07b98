"""`/v1/ui-session`: signing in and out. `acl.browser_sessions` explains the two halves of a session."""

from typing import Annotated

from weft.answers import Json, Schema
from weft.answers.marks import Limit
from weft.kernel.timestamps import rfc3339_ms

from ...acl.browser_sessions import LIFETIME_S, BrowserSession, split_session_token
from ...catalog.cross_table.acl import delete_acl
from ...catalog.tables.acl_tokens import ANONYMOUS_ACCESSOR
from ...catalog.tables.ui_sessions import SignOut, end_ui_session
from ...identity.errors import TokenUnknown
from ...replica.audit_context import AUDIT_TRAIL
from ..acl.context import latest_state, require_acls
from ..acl.login import token_for_bearer
from ..acl.oidc import Completion, OidcCallbackRequest, to_completion, token_for_sign_in
from ..http.current_caller import caller_for_token
from ..http.declare import Routes, first
from ..http.errors import BadRequest, Forbidden
from ..http.handling import Call
from ..http.operation import INTERNAL, Rights
from ..http.permission import IN_HANDLER, OPEN
from ..http.respond import Reply
from ..http.route import diagnostic
from .session_names import PATH, SCHEME_HEADER, cookie_name

ROUTES = Routes("operator")


class SignIn(OidcCallbackRequest):
    Token: Annotated[str, Limit(None)]
    BearerToken: Annotated[str, Limit(None)]


@ROUTES.add(f"GET {PATH}", IN_HANDLER, Json, Rights("none"), INTERNAL, diagnostic)
async def get_identity(call: Call) -> Reply:
    """Read who is signed in."""
    authenticator = call.parts.server.authenticator
    row = authenticator.token(latest_state(call), call.caller.accessor_id) if authenticator else None
    shown = {
        "AccessorID": call.caller.accessor_id,
        "Description": row.display_name if row else call.caller.holder,
    }
    return call.json({"ACLs": authenticator is not None, **shown})


@ROUTES.add(f"POST {PATH}", OPEN, Json, INTERNAL, first(require_acls), diagnostic)
async def sign_in(call: Call, body: Annotated[SignIn, Schema("object")]) -> Reply:
    """Sign in to the web UI."""
    authenticator = require_acls(call)
    method, secret = _credentials(body)
    if method:
        await call.parts.log.read_index()  # the auth method's binding rules may have changed
    if isinstance(secret, Completion):
        _, secret = await token_for_sign_in(call, secret, LIFETIME_S * 1000)
    elif method:
        _, secret = await token_for_bearer(call, method, secret, "web UI sign-in", LIFETIME_S * 1000)
    # A session's token is refused here, so that a session cannot prolong itself by signing in again.
    if authenticator.session(secret) or not await _resolve_accessor_id(call, secret):
        raise Forbidden(
            "This token is unknown or has expired. Enter a token's secret, or a JWT and an auth method."
        )
    session = BrowserSession(secret, call.parts.writer.now_ms() + LIFETIME_S * 1000, owns_token=bool(method))
    key, cookie = authenticator.sessions.seal(session, call.parts.entropy)
    shown = {"Key": key, "ExpirationTime": rfc3339_ms(session.ends_ms)}
    return call.json(shown, _set_cookie(call, key, cookie, LIFETIME_S))


@ROUTES.add(f"DELETE {PATH}", OPEN, bool, INTERNAL)
async def sign_out(call: Call) -> Reply:
    """Sign out of the web UI.

    It removes the cookie, and revokes the token if the sign-in created it.
    """
    authenticator = require_acls(call)
    token = call.token.sent
    session = authenticator.session(token)
    halves = split_session_token(token)
    if session and (accessor_id := await _resolve_accessor_id(call, token)):
        if session.owns_token:
            await call.parts.writer.propose(lambda stamp: delete_acl(stamp, token=accessor_id))
        elif accessor_id != ANONYMOUS_ACCESSOR:
            ended = SignOut(accessor_id, session.ends_ms, session.id)
            await call.parts.writer.propose(lambda stamp: end_ui_session(stamp, ended))
    return call.json(True, _set_cookie(call, halves.key, "", 0) if halves else None)


def _credentials(body: SignIn) -> tuple[str, str | Completion]:
    """Returns the auth method's name, or "", and the credential. Raises BadRequest.

    The credential is an ACL token's secret, a JWT, or the parameters of an OIDC provider's redirect.
    """
    method = body["AuthMethod"]
    if body["State"]:
        return method, to_completion(body)
    secret = body["BearerToken"] if method else body["Token"]
    if not secret or (body["BearerToken"] and body["Token"]):
        raise BadRequest("Either Token, or AuthMethod and BearerToken, must be set")
    return method, secret


async def _resolve_accessor_id(call: Call, secret: str) -> str | None:
    """Returns the token's accessor id, or None if the token is unknown. Also records the caller for the audit
    log. That is not automatic on a public (OPEN) route."""
    try:
        caller = await caller_for_token(call.parts, secret)
    except TokenUnknown:
        return None
    if trail := AUDIT_TRAIL.get():
        trail.record_caller(caller)
    return caller.accessor_id


def _set_cookie(call: Call, key: str, value: str, age_s: int) -> dict[str, str]:
    """Returns the headers that set the session's cookie. The cookie has no `Path`, so browsers scope it to
    `/v1` under any reverse proxy's prefix (RFC 6265, 5.1.4)."""
    secure = "; Secure" if call.headers.get(SCHEME_HEADER) == "https" else ""
    cookie = f"{cookie_name(key)}={value}; Max-Age={age_s}; HttpOnly; SameSite=Strict{secure}"
    return {"Set-Cookie": cookie, "Cache-Control": "no-store"}
