"""`/v1/acl/role*`."""

from dataclasses import replace

from weft.answers import acl as answers
from weft.protocol.peers import qualified

from ...catalog.acl_rules import Mode
from ...catalog.tables.acl_roles import ROLES, Role, get_role, role_by_name
from ...catalog.tables.imported_acl import ROLE, get_imported
from .. import impact, review
from ..http.declare import Routes
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.operation import NOT_FOUND
from ..http.permission import ACL_READ, ACL_WRITE
from ..http.respond import Reply
from ..ids import generate_id
from . import bodies, imported, views
from .blocking import blocking
from .common_parameters import EDITS, ID, IMPORTED, NAME, POLICY
from .context import latest_state, not_found_error, remove, require_acls, store
from .warnings import role_peers, warns_of

ROUTES = Routes("acl", before=require_acls)


@ROUTES.add("GET /v1/acl/roles", ACL_READ, list[answers.Role], POLICY, IMPORTED, blocking)
async def list_roles(call: Call) -> Reply:
    """List roles."""
    state = latest_state(call)
    policy = POLICY.of(call.query)
    rows = [row for row in state[ROLES].values() if not policy or policy in row.grants.policies]
    shown = [views.render_role(row, state) for row in rows]
    if IMPORTED.of(call.query) and not policy:
        shown += (imported.render_role(row, state) for row in imported.list_rows(state, ROLE))
    return call.json(shown)


@ROUTES.add("PUT /v1/acl/role", ACL_WRITE, answers.Role)
async def create(call: Call, body: bodies.RoleBody) -> Reply:
    """Create a role."""
    row = bodies.to_role(body, latest_state(call))
    if row.id:
        raise BadRequest("Cannot specify the ID when creating a new role")
    return await _save_role(call, replace(row, id=generate_id(call)), Mode.CREATE)


@ROUTES.add("GET /v1/acl/role/{id}", ACL_READ, answers.Role, ID, NOT_FOUND, blocking)
async def read(call: Call) -> Reply:
    """Read a role."""
    if shared := get_imported(latest_state(call), ROLE, call.name):
        return call.json(imported.render_role(shared, latest_state(call)))
    return _role_reply(call, get_role(latest_state(call), call.require_name("Missing role ID")))


@ROUTES.add("GET /v1/acl/role/name/{name}", ACL_READ, answers.Role, NAME, NOT_FOUND, blocking)
async def read_by_name(call: Call) -> Reply:
    """Read a role by name."""
    if "@" in call.name:
        for row in imported.list_rows(latest_state(call), ROLE):
            if qualified(row.role().name, row.peer) == call.name:
                return call.json(imported.render_role(row, latest_state(call)))
    return _role_reply(call, role_by_name(latest_state(call), call.require_name("Missing role Name")))


@ROUTES.add(
    "PUT /v1/acl/role/{id}", ACL_WRITE, answers.Role, ID, *EDITS, warns_of(role_peers), imported.refusing
)
async def update(call: Call, body: bodies.RoleBody) -> Reply:
    """Update a role."""
    role_id = call.require_name("Missing role ID")
    row = bodies.to_role(body, latest_state(call))
    if row.id not in ("", role_id):
        raise BadRequest("Role ID in URL and payload do not match")
    old = get_role(latest_state(call), role_id)
    if old is None:
        raise not_found_error("role")
    return await _save_role(call, replace(row, id=role_id, name=row.name or old.name), Mode.UPDATE)


@ROUTES.add("DELETE /v1/acl/role/{id}", ACL_WRITE, bool, ID, *EDITS, warns_of(role_peers))
async def delete(call: Call) -> Reply:
    """Delete a role."""
    role_id = call.require_name("Missing role ID")
    imported.reject_if_imported(latest_state(call), role_id)
    if get_role(latest_state(call), role_id) is None:
        raise NotFound("Cannot find role to delete")
    review.require_shown(call, impact.of_grant_deletion(call, "role", role_id))
    await remove(call, role=role_id)
    return call.json(True)


def _role_reply(call: Call, row: Role | None) -> Reply:
    if row is None:
        raise not_found_error("role")
    return call.json(views.render_role(row, latest_state(call)))


async def _save_role(call: Call, row: Role, mode: Mode) -> Reply:
    await store(call, row, mode)
    return _role_reply(call, get_role(latest_state(call), row.id))
