"""`/v1/acl/auth-method*` and `/v1/acl/binding-rule*`."""

from dataclasses import replace
from itertools import batched
from typing import Annotated

from weft.answers import acl as answers

from ...catalog.acl_rules import Mode
from ...catalog.rows import same_content
from ...catalog.tables.acl_auth_methods import AUTH_METHODS, OIDC, AuthMethod
from ...catalog.tables.acl_binding_rules import BINDING_RULES, BindingRule
from ...identity.client_secrets import has_same_secret
from ...identity.login_fields import check_audiences, check_bind_vars, check_claim_names, with_default_ttl
from ...identity.login_warnings import login_warnings, unjudged_warnings
from ...identity.stale_logins import find_stale_logins
from ...observe.traffic import compute_in_slices
from ..http.declare import Routes
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.operation import NOT_FOUND, WARNS, Status, Text
from ..http.permission import ACL_READ, ACL_WRITE
from ..http.respond import Reply
from ..ids import generate_id
from ..review import review_of, reviewed
from . import bodies, views
from .blocking import blocking
from .common_parameters import AUTH_METHOD, EDITS, ID, NAME
from .context import end_logins, latest_state, not_found_error, remove, require_acls, store
from .warnings import add_warnings, method_peers, rule_peers, warns_of

LOGINS_PER_COMMAND_MAX = 2000  # that end; such a command applies in about 50 ms

ROUTES = Routes("acl", before=require_acls)
_Methods = Annotated[list[answers.AuthMethod], "Without their `Config`."]
_NAME_IN_USE = Status(409, Annotated[Text, "The name is in use."])


@ROUTES.add("GET /v1/acl/auth-methods", ACL_READ, _Methods, blocking)
async def list_methods(call: Call) -> Reply:
    """List auth methods."""
    return call.json([views.render_method_stub(row) for row in latest_state(call)[AUTH_METHODS].values()])


@ROUTES.add("PUT /v1/acl/auth-method", ACL_WRITE, answers.AuthMethod, _NAME_IN_USE, WARNS, reviewed)
async def create_method(call: Call, body: bodies.AuthMethodBody) -> Reply:
    """Create an auth method.

    With `effect`, it is no error if the same method exists, with the same client secret.
    """
    row = _prepare_method(call, bodies.to_auth_method(body), None)
    if review_of(call).is_asked and _is_stored(call, row):
        return _method_reply(call, row.name)
    return await _set_method(call, row, Mode.CREATE)


def _is_stored(call: Call, row: AuthMethod) -> bool:
    state = latest_state(call)
    stored = state[AUTH_METHODS].get((row.name,))
    if stored is None:
        return False
    compared = replace(row, client_secret=stored.client_secret, has_default_ttl=stored.has_default_ttl)
    if not same_content(compared, stored):
        return False
    return row.type != OIDC or has_same_secret(row, stored, require_acls(call).secret_box(state))


@ROUTES.add("GET /v1/acl/auth-method/{name}", ACL_READ, answers.AuthMethod, NAME, NOT_FOUND, blocking)
async def read_method(call: Call) -> Reply:
    """Read an auth method."""
    return _method_reply(call, call.require_name("Missing auth method Name"))


@ROUTES.add("PUT /v1/acl/auth-method/{name}", ACL_WRITE, answers.AuthMethod, NAME, *EDITS, WARNS)
async def update_method(call: Call, body: bodies.AuthMethodBody) -> Reply:
    """Update an auth method."""
    name = call.require_name("Missing auth method Name")
    row = bodies.to_auth_method(body)
    if row.name not in ("", name):
        raise BadRequest("Auth Method Name in URL and payload do not match")
    old = latest_state(call)[AUTH_METHODS].get((name,))
    if old is None:
        raise not_found_error("auth method")
    if row.type not in ("", old.type):
        raise BadRequest("Changing an auth method's type is not permitted")
    row = _prepare_method(call, replace(row, name=name, type=old.type), old)
    return await _set_method(call, row, Mode.UPDATE)


@ROUTES.add("DELETE /v1/acl/auth-method/{name}", ACL_WRITE, bool, NAME, *EDITS, warns_of(method_peers))
async def delete_method(call: Call) -> Reply:
    """Delete an auth method.

    Its binding rules and tokens go with it.
    """
    name = call.require_name("Missing auth method Name")
    if latest_state(call)[AUTH_METHODS].get((name,)) is None:
        raise NotFound("Cannot find auth method to delete")
    await remove(call, auth_method=name)
    return call.json(True)


def _method_reply(call: Call, name: str) -> Reply:
    row = latest_state(call)[AUTH_METHODS].get((name,))
    if row is None:
        raise not_found_error("auth method")
    return call.json(views.render_auth_method(row))


def _prepare_method(call: Call, row: AuthMethod, old: AuthMethod | None) -> AuthMethod:
    """Returns the row to store in place of `old`. Raises InvalidCommand."""
    row = require_acls(call).prepare_method(latest_state(call), row, old)
    check_claim_names(row, old)
    check_audiences(row, old)
    return with_default_ttl(row, old) if row.has_default_ttl else row


async def _set_method(call: Call, row: AuthMethod, mode: Mode) -> Reply:
    await store(call, row, mode)
    reply = _method_reply(call, row.name)
    failures = await call.parts.server.provider_checks.warnings([row])
    return add_warnings(reply, (*failures.values(), *login_warnings(latest_state(call), row)))


@ROUTES.add("GET /v1/acl/binding-rules", ACL_READ, list[answers.BindingRule], AUTH_METHOD, blocking)
async def list_rules(call: Call) -> Reply:
    """List binding rules."""
    method = AUTH_METHOD.of(call.query)
    rules = latest_state(call)[BINDING_RULES].values()
    rows = [row for row in rules if not method or row.auth_method == method]
    return call.json([views.render_binding_rule(row) for row in rows])


@ROUTES.add("PUT /v1/acl/binding-rule", ACL_WRITE, answers.BindingRule, WARNS, reviewed)
async def create_rule(call: Call, body: bodies.BindingRuleBody) -> Reply:
    """Create a binding rule.

    If it binds a policy with a `deny`, the tokens that it matches are deleted, as if they had expired.
    """
    row = bodies.to_binding_rule(body)
    if row.id:
        raise BadRequest("Cannot specify the ID when creating a new binding rule")
    return await _set_rule(call, replace(row, id=generate_id(call)), Mode.CREATE)


@ROUTES.add("GET /v1/acl/binding-rule/{id}", ACL_READ, answers.BindingRule, ID, NOT_FOUND, blocking)
async def read_rule(call: Call) -> Reply:
    """Read a binding rule."""
    return _rule_reply(call, call.require_name("Missing binding rule ID"))


@ROUTES.add("PUT /v1/acl/binding-rule/{id}", ACL_WRITE, answers.BindingRule, ID, *EDITS, WARNS)
async def update_rule(call: Call, body: bodies.BindingRuleBody) -> Reply:
    """Update a binding rule.

    The tokens to which it no longer grants the same are deleted, as if they had expired.
    """
    rule_id = call.require_name("Missing binding rule ID")
    row = bodies.to_binding_rule(body)
    if row.id not in ("", rule_id):
        raise BadRequest("Binding Rule ID in URL and payload do not match")
    old = latest_state(call)[BINDING_RULES].get((rule_id,))
    if old is None:
        raise not_found_error("binding rule")
    if row.auth_method not in ("", old.auth_method):
        raise BadRequest("Changing the auth method of a binding rule is not permitted")
    changed = replace(row, id=rule_id, auth_method=old.auth_method)
    return await _set_rule(call, changed, Mode.UPDATE)


@ROUTES.add("DELETE /v1/acl/binding-rule/{id}", ACL_WRITE, bool, ID, *EDITS, warns_of(rule_peers))
async def delete_rule(call: Call) -> Reply:
    """Delete a binding rule.

    The tokens to which it has granted something are deleted, as if they had expired.
    """
    rule = latest_state(call)[BINDING_RULES].get((call.require_name("Missing binding rule ID"),))
    if rule is None:
        raise NotFound("Cannot find binding rule to delete")
    await remove(call, binding_rule=rule.id)
    return call.json(True)


def _rule_reply(call: Call, rule_id: str) -> Reply:
    row = latest_state(call)[BINDING_RULES].get((rule_id,))
    if row is None:
        raise not_found_error("binding rule")
    return call.json(views.render_binding_rule(row))


async def _set_rule(call: Call, row: BindingRule, mode: Mode) -> Reply:
    acl = require_acls(call)
    before = latest_state(call)
    old = before[BINDING_RULES].get((row.id,))
    acl.check_rule(row)
    check_bind_vars(row, old)
    box = acl.secret_box(before)
    stale = await compute_in_slices(find_stale_logins(before, row, old, box))
    await store(call, row, mode, stale[:LOGINS_PER_COMMAND_MAX])
    reply = _rule_reply(call, row.id)
    state = latest_state(call)
    newer = await compute_in_slices(find_stale_logins(state, row, old, box, after_index=before.index))
    for accessors in batched([*stale[LOGINS_PER_COMMAND_MAX:], *newer], LOGINS_PER_COMMAND_MAX, strict=False):
        await end_logins(call, row, accessors)
    method = state[AUTH_METHODS].get((row.auth_method,))
    stored = state[BINDING_RULES].get((row.id,))
    if method is None or stored is None:  # deleted concurrently
        return reply
    unjudged = await compute_in_slices(unjudged_warnings(state, method.name, [stored]))
    return add_warnings(reply, (*unjudged, *login_warnings(state, method, stored)))
