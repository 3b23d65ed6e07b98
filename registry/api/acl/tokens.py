"""`/v1/acl/token*` and `/v1/acl/bootstrap`."""

import time
from dataclasses import replace
from functools import partial
from typing import Annotated, TypedDict

from ca.sealing import NONCE_BYTES
from weft.answers import acl as answers
from weft.answers.marks import MAY_BE_EMPTY, Reading
from weft.kernel.codes import Code
from weft.pb.catalog.v1.loss_pb2 import Receipt
from weft.protocol import holders
from weft.protocol.warning_header import warning_header

from ...acl.access import Access
from ...acl.secrets import HIDDEN, SECRET_CHARS_MAX, reject_placeholder
from ...acl.templates import GLOBAL_MANAGEMENT_ID
from ...catalog.acl_rules import Mode
from ...catalog.tables.acl_roles import Grants
from ...catalog.tables.acl_tokens import (
    ANONYMOUS_ACCESSOR,
    ANONYMOUS_SECRET,
    TOKENS,
    TOKENS_BY_CODE,
    Token,
    bootstrap_acl,
    bootstrapped_at,
    get_token,
)
from ...catalog.tables.holders import (
    count_without_token,
    obtained_by_token,
    orphaned_logins,
    revoke_by_token,
    without_credential,
)
from ...catalog.tables.imported_acl import TOKEN, Imported, get_imported
from ...catalog.tables.members import MEMBERS, MEMBERS_BY_ACCESSOR
from ...catalog.tables.registrants import bound_to_token, release_instances
from ...catalog.tables.shared_roles import is_blocked
from ...catalog.upgrade_gate import is_upgraded
from ...errors import Conflict
from ...identity.authenticator import Authenticator
from ...identity.errors import TokenUnknown
from ...identity.holdings import unrecorded_leaves
from ...identity.login_claims import open_claims, seal_claims
from ...liveness.cached_tokens import machine_token_name
from ...replica.attempts import rely_on
from .. import review
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, Forbidden, NotFound
from ..http.handling import AGENT_NODE, Call
from ..http.operation import Header, Rights, Status, Text
from ..http.permission import ACL_READ, ACL_WRITE, IN_HANDLER, OPEN
from ..http.respond import Reply
from ..http.route import at_leader
from ..http.tenancy import Tenancy
from ..ids import generate_id
from . import bodies, imported, views
from .blocking import blocking
from .common_parameters import ACCESSOR, AUTH_METHOD, CREDENTIALS, EDITS, IMPORTED, POLICY
from .context import (
    client_secret,
    has_configured_token,
    keep_unchanged,
    latest_state,
    not_found_error,
    remove,
    require_acls,
    store,
)
from .warnings import token_peers, warns_of

SECRET_CHARS_MIN = 8  # a shorter secret is easy to guess; a UUID has 36

ROUTES = Routes("acl", before=require_acls)
_ROLE = parameters.text("role", "Only tokens with the role of this id.")
_SERVICE = parameters.text("servicename", "Only tokens with this service identity. It excludes `authmethod`.")
_SUBJECT = parameters.text("subject", "Only tokens from logins of this subject.")
_RULE = parameters.text("bindingrule", "Only tokens from the binding rule with this id.")
_ENDED = parameters.boolean(
    "ended", "Also list the expired or deleted tokens of logins whose credentials still work."
)
_FILTERS = (POLICY, _ROLE, AUTH_METHOD, _SERVICE, _SUBJECT, _RULE, IMPORTED, _ENDED)
_EXPANDED = parameters.flag("expanded", "Add the token's policies and roles in full.")
_OBTAINED = tuple(
    map(Header, ("X-Weft-Credentials", "X-Weft-Credential-Holders", "X-Weft-Unlinked-Credentials"))
)
_ID_IN_USE = Status(409, Annotated[Text, "The `AccessorID` is in use."])
_Copy = Annotated[answers.Token, "The copy, with new ids."]


class BootstrapRequest(TypedDict):
    BootstrapSecret: Annotated[str, "The token's secret. The server makes one by default."]


@Reading(ignores=bodies.READ_ONLY)
class CloneRequest(Tenancy):
    Description: str


@ROUTES.add("PUT /v1/acl/bootstrap", OPEN, answers.BootstrapToken, at_leader)
async def bootstrap(call: Call, body: Annotated[BootstrapRequest, MAY_BE_EMPTY]) -> Reply:
    """Create the first management token.

    It works once, and not at all if a server is configured with a management token.
    """
    authenticator = require_acls(call)
    row = Token(
        generate_id(call),
        description="Bootstrap Token (Global Management)",
        grants=Grants((GLOBAL_MANAGEMENT_ID,)),
    )
    row, secret = _encrypt_secret(call, row, body["BootstrapSecret"])
    reset = _bootstrap_reset_index(call, authenticator)
    try:
        await call.parts.writer.propose(lambda stamp: bootstrap_acl(stamp, row, reset))
    except Conflict as error:
        if bootstrapped_at(call.parts.log.view()) not in (0, reset):  # another request came first
            raise Forbidden(str(error)) from None
        raise
    shown: answers.BootstrapToken = {"ID": secret, **_render_token(call, row.accessor_id, secret)}
    return call.json(shown)


def _bootstrap_reset_index(call: Call, authenticator: Authenticator) -> int:
    """Returns the index that an operator has written to allow another bootstrap.

    Raises Forbidden if that index differs from the index of the last bootstrap. Before the first bootstrap,
    raises Forbidden if any server was configured with a management token.
    """
    state = call.parts.log.view()
    reset = authenticator.reset_index()
    done_at = bootstrapped_at(state)
    is_used_up = reset != done_at if done_at else has_configured_token(call)
    if is_used_up:
        raise Forbidden(f"Permission denied: ACL bootstrap no longer allowed (reset index: {done_at})")
    return reset


@ROUTES.add("GET /v1/acl/tokens", ACL_READ, list[answers.Token], *_FILTERS, blocking)
async def list_tokens(call: Call) -> Reply:
    """List tokens."""
    query = call.query
    state = latest_state(call)
    policy = POLICY.of(query)
    role = _ROLE.of(query)
    method = AUTH_METHOD.of(query)
    service = _SERVICE.of(query)
    subject = _SUBJECT.of(query)
    rule = _RULE.of(query)
    if service and method:
        raise BadRequest("can only filter by one of servicename and authmethod at a time")
    now_ms = call.parts.writer.now_ms()
    anonymous = [] if (ANONYMOUS_ACCESSOR,) in state[TOKENS] else [_require_token(call, ANONYMOUS_ACCESSOR)]

    def matches(row: Token) -> object:
        return (
            not 0 < row.expires_ms <= now_ms  # after a clock jump, an expired token may keep its row
            and (not policy or policy in row.grants.policies)
            and (not role or role in row.grants.roles)
            and (not method or row.auth_method == method)
            and (not subject or (row.login and row.login.subject == subject))
            and (not rule or (row.login and rule in row.login.binding_rules))
            and (
                not service
                or any(identity.service_name == service for identity in row.grants.service_identities)
            )
        )

    rows = filter(matches, (*anonymous, *state[TOKENS].values()))
    shown = [views.render_token(row, state, _visible_secret(call, row)) for row in rows]
    if IMPORTED.of(query):
        shown += (
            imported.render_token(row, state)
            for row in imported.list_rows(state, TOKEN)
            if matches(row.token())
        )
    if _ENDED.of(query):
        ended = (Token(accessor, login=login) for accessor, login in orphaned_logins(state).items())
        shown += (
            views.render_token(token, state, HIDDEN) | {"Ended": True} for token in ended if matches(token)
        )
    return call.json(shown)


@ROUTES.add("PUT /v1/acl/token", ACL_WRITE, answers.Token, _ID_IN_USE)
async def create(call: Call, body: bodies.TokenBody) -> Reply:
    """Create a token."""
    row = bodies.to_token(body, latest_state(call), call.parts.writer.now_ms())
    if row.auth_method:
        raise BadRequest("AuthMethod: must be empty; only a login sets it")
    if not row.accessor_id:
        row = replace(row, accessor_id=generate_id(call))
    row, secret = _encrypt_secret(call, row, body["SecretID"])
    if get_token(latest_state(call), row.accessor_id):
        raise Conflict(f"AccessorID: token {row.accessor_id} exists already")
    _refuse_public_secret(call, row.accessor_id, secret)
    await store(call, row, Mode.CREATE)
    return call.json(_render_token(call, row.accessor_id, secret))


def _refuse_public_secret(call: Call, accessor: str, secret: str) -> None:
    """Lists and logs show accessors, so none may be a secret. Raises BadRequest."""
    state = latest_state(call)
    if secret == accessor or get_token(state, secret):
        raise BadRequest("SecretID: is a token's AccessorID, which is public; use another secret")
    codes = require_acls(call).secret_box(state).lookup_hmacs(accessor)
    if any((code,) in state[TOKENS_BY_CODE] for code in codes):
        raise BadRequest("AccessorID: is a token's SecretID, and would publish it; use another id")


@ROUTES.add("GET /v1/acl/token/{accessor}", ACL_READ, answers.Token, ACCESSOR, _EXPANDED, blocking)
async def read(call: Call) -> Reply:
    """Read a token.

    An unknown token gets 403, as in Consul.
    """
    if shared := get_imported(latest_state(call), TOKEN, call.name):
        return _imported_token_reply(call, shared, HIDDEN)
    row = _require_token(call, call.require_name("Missing token AccessorID"))
    shown = views.render_token(row, latest_state(call), _visible_secret(call, row))
    if _EXPANDED.of(call.query):
        shown = views.expand_token(shown, row, latest_state(call))
    return call.json(shown)


@ROUTES.add("GET /v1/acl/token/self", IN_HANDLER, answers.Token, Rights("none"), _EXPANDED, blocking)
async def read_self(call: Call) -> Reply:
    """Read the request's own token."""
    authenticator = require_acls(call)
    state = call.parts.log.view()
    if (node := call.query.text(AGENT_NODE)) and _EXPANDED.of(call.query) and (node,) in state[MEMBERS]:
        name = machine_token_name(node) if call.caller.runs else call.caller.accessor_id
        call.parts.server.leases.tokens.on_look_up(node, name, time.monotonic())
    if call.caller.runs:
        return call.json(views.render_machine_token(call.caller, call.caller.runs, state))
    secret = client_secret(call)  # never show a default token, or the token behind a browser's session
    if not secret or authenticator.session(secret):
        secret = ANONYMOUS_SECRET if call.caller.is_anonymous else HIDDEN
    if shared := get_imported(state, TOKEN, call.caller.accessor_id):
        return _imported_token_reply(call, shared, secret)
    row = authenticator.token(state, call.caller.accessor_id)
    if row is None:
        raise TokenUnknown("ACL not found")
    shown = views.render_token(row, state, secret)
    return call.json(views.expand_token(shown, row, state) if _EXPANDED.of(call.query) else shown)


def _imported_token_reply(call: Call, row: Imported, secret: str) -> Reply:
    shown = imported.render_token(row, latest_state(call), secret)
    return call.json(imported.expand_token(call, shown, row) if _EXPANDED.of(call.query) else shown)


@ROUTES.add(
    "PUT /v1/acl/token/{accessor}",
    ACL_WRITE,
    answers.Token,
    ACCESSOR,
    *EDITS,
    warns_of(token_peers),
    imported.refusing,
)
async def update(call: Call, body: bodies.TokenBody) -> Reply:
    """Update a token.

    Its ids, its auth method, its expiry and `Local` cannot change. An unknown token gets 403, as in Consul.
    """
    accessor = call.require_name("Missing token AccessorID")
    old = _require_token(call, accessor)
    row = bodies.to_token(body, latest_state(call), call.parts.writer.now_ms())
    if row.accessor_id not in ("", accessor):
        raise BadRequest("Token Accessor ID in URL and payload do not match")
    if body["SecretID"] and body["SecretID"] not in (_decrypt_secret(call, old), HIDDEN):
        raise BadRequest("Changing a token's SecretID is not permitted")
    if row.expires_ms not in (0, old.expires_ms):
        raise BadRequest("Cannot change expiration time")
    row = replace(
        row,
        accessor_id=accessor,
        secret=old.secret,
        expires_ms=old.expires_ms,
        auth_method=old.auth_method,
    )
    if GLOBAL_MANAGEMENT_ID in old.grants.policies and GLOBAL_MANAGEMENT_ID not in row.grants.policies:
        reject_if_configured(call, accessor)
    mode = Mode.ANY if accessor == ANONYMOUS_ACCESSOR else Mode.UPDATE
    await store(call, row, mode)
    return call.json(_render_token(call, accessor, _visible_secret(call, old)))


@ROUTES.add("PUT /v1/acl/token/{accessor}/clone", ACL_WRITE, _Copy, ACCESSOR, imported.refusing)
async def clone(call: Call, body: Annotated[CloneRequest, MAY_BE_EMPTY]) -> Reply:
    """Copy a token."""
    old = _require_token(call, call.name)
    if call.name == ANONYMOUS_ACCESSOR:
        raise BadRequest("Cannot clone the anonymous token")
    rely_on(TOKENS, call.name)
    description = body["Description"] or f"Clone of: {old.description}"[:256]
    row = replace(old, accessor_id=generate_id(call), description=description)
    row, secret = _encrypt_secret(call, row, "")
    if old.sealed_claims:
        claims = open_claims(old.sealed_claims, _decrypt_secret(call, old))
        row = replace(row, sealed_claims=seal_claims(claims, secret, call.parts.entropy(NONCE_BYTES)))
    await store(call, row, Mode.CREATE)
    return call.json(_render_token(call, row.accessor_id, secret))


@ROUTES.add(
    "DELETE /v1/acl/token/{accessor}",
    ACL_WRITE,
    bool,
    ACCESSOR,
    *EDITS,
    CREDENTIALS,
    *_OBTAINED,
    warns_of(token_peers),
)
async def delete(call: Call) -> Reply:
    """Delete a token.

    It revokes the credentials and certificates that the token has obtained, but for the instances that belong
    to their machines. As in Consul, a registration that holds no credential stays.
    """
    accessor = call.require_name("Missing token AccessorID")
    if accessor == ANONYMOUS_ACCESSOR:
        raise BadRequest("Delete operation not permitted on the anonymous token")
    reject_if_configured(call, accessor)
    state = latest_state(call)
    review.require_shown(call, describe_deletion(call, accessor))
    ending = CREDENTIALS.of(call.query)
    if review.review_of(call).is_asked and not (CREDENTIALS.is_in(call.query) and ending == "revoke"):
        ending = "keep" if ending == "keep" else "revoke"
        obtained = [] if ending == "keep" else obtained_by_token(state, accessor)
        review.require_accepted(call, *_refusal_of_deletion(call, accessor, obtained))
    revokes = ending != "keep"
    only_holders = ending == "held" and is_upgraded(state)  # 0.6.0 lacks the field
    shared = get_imported(state, TOKEN, accessor)
    if shared and not (revokes and is_blocked(state, shared.id)):
        imported.reject_if_imported(state, accessor)
    lost = unrecorded_leaves(state, accessor, call.parts.writer.now_ms()) if revokes else ""
    names = obtained_by_token(state, accessor, only_holders=only_holders)
    if get_token(state, accessor):
        any_stays = not revokes or (only_holders and without_credential(state, accessor))
        if any_stays and bound_to_token(state, accessor):
            keep_unchanged(call, "token", accessor)
            await call.parts.writer.propose(lambda stamp: release_instances(stamp, accessor))
        await remove(call, token=accessor)
    elif not (revokes and names):
        raise NotFound("Cannot find token to delete" + (f"; {lost}" if lost else ""))
    state = latest_state(call)  # with what it has obtained meanwhile
    left = obtained_by_token(state, accessor, only_holders=only_holders)
    if revokes and obtained_by_token(state, accessor):
        revoke = partial(revoke_by_token, accessor_id=accessor, only_holders=only_holders)
        await review.propose(call, revoke, Receipt(kind="token", names=[accessor], is_deletion=True))
    names = list(dict.fromkeys((*names, *left)))
    headers = holders.to_headers(names, count_without_token(latest_state(call)))
    return call.json(True, {**headers, **warning_header([lost] if lost else [])})


def describe_deletion(call: Call, accessor: str) -> list[str]:
    return _refusal_of_deletion(call, accessor, obtained_by_token(latest_state(call), accessor))[0]


def _refusal_of_deletion(call: Call, accessor: str, obtained: list[str]) -> tuple[list[str], list[str], str]:
    agent = next((member.node for member in latest_state(call)[MEMBERS_BY_ACCESSOR].prefix((accessor,))), "")
    return holders.refusal_of_deletion(accessor, obtained, agent)


def reject_if_configured(call: Call, accessor: str) -> None:
    """Raises Conflict for the token in the servers' file. It has all rights, whatever its row says."""
    management = require_acls(call).management
    if management and management.accessor_id == accessor:
        raise Conflict(
            "this token is in the servers' own file, so it would keep all its rights; replace it with: "
            "weft operator rotate-management-token"
        )


def _require_token(call: Call, accessor: str) -> Token:
    row = get_token(latest_state(call), accessor)
    if row is None:  # 403 as in Consul: clients take a 404 for an empty answer
        raise Forbidden("Requested token does not exist: ACL not found").with_code(Code.NOT_FOUND)
    return row


def _encrypt_secret(call: Call, row: Token, secret: str) -> tuple[Token, str]:
    """Encrypts `secret` into the token, and returns the token and the plain secret. Generates a secret if
    `secret` is empty. Raises BadRequest or InvalidCommand for a weak secret."""
    secret = secret or generate_id(call)
    reject_placeholder("SecretID", secret)
    if secret == ANONYMOUS_SECRET:
        raise BadRequest(f"SecretID: {secret} is reserved for the anonymous token; use another secret")
    if not SECRET_CHARS_MIN <= len(secret) <= SECRET_CHARS_MAX or not secret.isprintable() or " " in secret:
        raise BadRequest(
            f"SecretID: use {SECRET_CHARS_MIN} to {SECRET_CHARS_MAX} printable characters without spaces"
        )
    box = require_acls(call).secret_box(call.parts.log.view())
    return replace(row, secret=box.seal(secret, row.accessor_id, call.parts.entropy(NONCE_BYTES))), secret


def _decrypt_secret(call: Call, row: Token) -> str:
    if row.accessor_id == ANONYMOUS_ACCESSOR:
        return ANONYMOUS_SECRET
    return require_acls(call).secret_box(call.parts.log.view()).open(row.secret, row.accessor_id)


def _visible_secret(call: Call, row: Token) -> str:
    """Returns the token's secret if the caller has acl:write, and HIDDEN otherwise. A server without a leader
    always returns HIDDEN, because the caller's acl:write may have been revoked."""
    may_see = call.is_current and call.caller.may.allows("acl", "", Access.WRITE)
    return _decrypt_secret(call, row) if may_see else HIDDEN


def _render_token(call: Call, accessor: str, secret: str) -> answers.Token:
    state = latest_state(call)
    row = get_token(state, accessor)
    if row is None:  # deleted concurrently
        raise not_found_error("token")
    return views.render_token(row, state, secret)
