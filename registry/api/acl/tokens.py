"""`/v1/acl/token*` and `/v1/acl/bootstrap`."""

from dataclasses import replace

from ca.sealing import NONCE_BYTES
from weft.answers import acl as answers
from weft.kernel.codes import Code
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
    Token,
    bootstrap_acl,
    bootstrapped_at,
    get_token,
)
from ...catalog.tables.holders import count_without_token, obtained_by_token, orphaned_logins, revoke_by_token
from ...catalog.tables.imported_acl import TOKEN, Imported, get_imported
from ...catalog.tables.registrants import bound_to_token, release_instances
from ...catalog.tables.shared_roles import is_blocked
from ...errors import Conflict
from ...identity.authenticator import Authenticator
from ...identity.errors import TokenUnknown
from ...identity.holdings import unrecorded_leaves
from ...local_services.fields import Fields, decode_object, read_strict
from ...replica.attempts import rely_on
from ..http.errors import BadRequest, Forbidden, NotFound
from ..http.handling import Call
from ..http.respond import Reply
from . import bodies, imported, views
from .context import (
    client_secret,
    generate_id,
    has_configured_token,
    keep_unchanged,
    latest_state,
    not_found_error,
    remove,
    require_acls,
    store,
)

SECRET_CHARS_MIN = 8  # a shorter secret is easy to guess; a UUID has 36
_CLONE = "/clone"
_REVOKE = "revoke"
_KEEP = "keep"


async def bootstrap(call: Call) -> Reply:
    """Creates the first management token. The call needs no token and works only once."""
    authenticator = require_acls(call)
    body = decode_object(call.body) if call.body.strip() else {}
    secret = read_strict(body, "", lambda fields: fields.text("BootstrapSecret"))
    row = Token(
        generate_id(call),
        description="Bootstrap Token (Global Management)",
        grants=Grants((GLOBAL_MANAGEMENT_ID,)),
    )
    row, secret = _encrypt_secret(call, row, secret)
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


async def list_tokens(call: Call) -> Reply:
    require_acls(call)
    query = call.query
    state = latest_state(call)
    policy = query.text("policy")
    role = query.text("role")
    method = query.text("authmethod")
    service = query.text("servicename")
    subject = query.text("subject")
    rule = query.text("bindingrule")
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
    if query.boolean("imported"):
        shown += (
            imported.render_token(row, state)
            for row in imported.list_rows(state, TOKEN)
            if matches(row.token())
        )
    if query.boolean("ended"):
        ended = (Token(accessor, login=login) for accessor, login in orphaned_logins(state).items())
        shown += (
            views.render_token(token, state, HIDDEN) | {"Ended": True} for token in ended if matches(token)
        )
    return call.json(shown)


async def create(call: Call) -> Reply:
    """Creates a token. An accessor id that already exists is a conflict."""
    require_acls(call)
    now_ms = call.parts.writer.now_ms()
    row, secret = call.parse_body(lambda fields: bodies.parse_token(fields, latest_state(call), now_ms))
    if row.auth_method:
        raise BadRequest("AuthMethod: must be empty; only a login sets it")
    if not row.accessor_id:
        row = replace(row, accessor_id=generate_id(call))
    row, secret = _encrypt_secret(call, row, secret)
    await store(call, row, Mode.CREATE)
    return call.json(_render_token(call, row.accessor_id, secret))


async def read(call: Call) -> Reply:
    require_acls(call)
    if shared := get_imported(latest_state(call), TOKEN, call.name):
        return _imported_token_reply(call, shared, HIDDEN)
    row = _require_token(call, call.require_name("Missing token AccessorID"))
    shown = views.render_token(row, latest_state(call), _visible_secret(call, row))
    if call.query.flag("expanded"):
        shown = views.expand_token(shown, row, latest_state(call))
    return call.json(shown)


async def read_self(call: Call) -> Reply:
    """Returns the request's own token. The call needs no permission.

    A request without a token does not get the secret of a server's or an agent's default token.
    A browser's session gets no secret either.
    """
    authenticator = require_acls(call)
    state = call.parts.log.view()
    if call.caller.runs:
        return call.json(views.render_machine_token(call.caller, call.caller.runs, state))
    secret = client_secret(call)
    if not secret or authenticator.session(secret):
        secret = ANONYMOUS_SECRET if call.caller.is_anonymous else HIDDEN
    if shared := get_imported(state, TOKEN, call.caller.accessor_id):
        return _imported_token_reply(call, shared, secret)
    row = authenticator.token(state, call.caller.accessor_id)
    if row is None:
        raise TokenUnknown("ACL not found")
    shown = views.render_token(row, state, secret)
    return call.json(views.expand_token(shown, row, state) if call.query.flag("expanded") else shown)


def _imported_token_reply(call: Call, row: Imported, secret: str) -> Reply:
    shown = imported.render_token(row, latest_state(call), secret)
    return call.json(imported.expand_token(call, shown, row) if call.query.flag("expanded") else shown)


async def update(call: Call) -> Reply:
    require_acls(call)
    accessor = call.require_name("Missing token AccessorID")
    imported.reject_if_imported(latest_state(call), accessor.removesuffix(_CLONE))
    if accessor.endswith(_CLONE):
        return await _clone(call, accessor.removesuffix(_CLONE))
    old = _require_token(call, accessor)
    now_ms = call.parts.writer.now_ms()
    row, secret = call.parse_body(lambda fields: bodies.parse_token(fields, latest_state(call), now_ms))
    if row.accessor_id not in ("", accessor):
        raise BadRequest("Token Accessor ID in URL and payload do not match")
    if secret and secret not in (_decrypt_secret(call, old), HIDDEN):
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
        _reject_if_configured(call, accessor)
    mode = Mode.ANY if accessor == ANONYMOUS_ACCESSOR else Mode.UPDATE
    await store(call, row, mode)
    return call.json(_render_token(call, accessor, _visible_secret(call, old)))


async def _clone(call: Call, accessor: str) -> Reply:
    old = _require_token(call, accessor)
    body = decode_object(call.body) if call.body.strip() else {}
    description = read_strict(body, "", _parse_description)
    if accessor == ANONYMOUS_ACCESSOR:
        raise BadRequest("Cannot clone the anonymous token")
    rely_on(TOKENS, accessor)
    clone_id = generate_id(call)
    row = replace(old, accessor_id=clone_id, description=description or f"Clone of: {old.description}"[:256])
    row, secret = _encrypt_secret(call, row, "")
    await store(call, row, Mode.CREATE)
    return call.json(_render_token(call, row.accessor_id, secret))


def _parse_description(fields: Fields) -> str:
    bodies.ignore_read_only(fields)
    return fields.text("Description")


async def delete(call: Call) -> Reply:
    """Deletes a token, and revokes what it has obtained, even if it has ended already.

    With `?credentials=keep`, nothing else ends. Either way, response headers list what it had obtained.
    """
    require_acls(call)
    accessor = call.require_name("Missing token AccessorID")
    if accessor == ANONYMOUS_ACCESSOR:
        raise BadRequest("Delete operation not permitted on the anonymous token")
    _reject_if_configured(call, accessor)
    choice = call.query.text("credentials") if call.query.flag("credentials") else _REVOKE
    if choice not in (_REVOKE, _KEEP):
        raise BadRequest(f"Invalid credentials: the parameter must be {_REVOKE} or {_KEEP}")
    revokes = choice == _REVOKE
    state = latest_state(call)
    shared = get_imported(state, TOKEN, accessor)
    if shared and not (revokes and is_blocked(state, shared.id)):
        imported.reject_if_imported(state, accessor)
    lost = unrecorded_leaves(state, accessor, call.parts.writer.now_ms()) if revokes else ""
    names = obtained_by_token(state, accessor)
    if get_token(state, accessor):
        if not revokes and bound_to_token(state, accessor):
            keep_unchanged(call, "token", accessor)
            await call.parts.writer.propose(lambda stamp: release_instances(stamp, accessor))
        await remove(call, token=accessor)
    elif not (revokes and names):
        raise NotFound("Cannot find token to delete" + (f"; {lost}" if lost else ""))
    left = obtained_by_token(latest_state(call), accessor)  # with what it has obtained meanwhile
    if revokes and left:
        await call.parts.writer.propose(lambda stamp: revoke_by_token(stamp, accessor))
    names = list(dict.fromkeys((*names, *left)))
    headers = holders.to_headers(names, count_without_token(latest_state(call)))
    return call.json(True, {**headers, **warning_header([lost] if lost else [])})


def _reject_if_configured(call: Call, accessor: str) -> None:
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
