"""`/v1/acl/policy` and `/v1/acl/policies`."""

from dataclasses import replace
from typing import Annotated

from weft.answers import acl as answers
from weft.protocol.warning_header import warning_header

from ...catalog.acl_rules import Mode
from ...catalog.tables.acl_policies import Policy, all_policies, get_policy, policy_by_name
from .. import impact, review
from ..http.declare import Routes
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.operation import NOT_FOUND
from ..http.permission import ACL_READ, ACL_WRITE
from ..http.query import parse_uuid
from ..http.respond import Reply
from ..ids import generate_id
from . import bodies, views
from .blocking import blocking
from .common_parameters import EDITS, ID, NAME
from .context import latest_state, not_found_error, remove, require_acls, store
from .warnings import policy_peers, warns_of

ROUTES = Routes("acl", before=require_acls)
IMPACT_ROUTES = Routes("acl")
_Warnings = Annotated[list[str], "The warnings that the deletion would have."]


@ROUTES.add(
    "GET /v1/acl/policies", ACL_READ, Annotated[list[answers.Policy], "Without their `Rules`."], blocking
)
async def list_policies(call: Call) -> Reply:
    """List policies."""
    return call.json([views.render_policy_stub(row) for row in all_policies(latest_state(call))])


@ROUTES.add("PUT /v1/acl/policy", ACL_WRITE, answers.Policy)
async def create(call: Call, body: bodies.PolicyBody) -> Reply:
    """Create a policy."""
    row = bodies.to_policy(body)
    if row.id:
        raise BadRequest("Cannot specify the ID when creating a new policy")
    return await _save_policy(call, replace(row, id=generate_id(call)), Mode.CREATE)


@ROUTES.add("GET /v1/acl/policy/{id}", ACL_READ, answers.Policy, ID, NOT_FOUND, blocking)
async def read(call: Call) -> Reply:
    """Read a policy."""
    row = get_policy(latest_state(call), parse_uuid(call.require_name("Missing policy ID"), "policy"))
    if row is None:
        raise not_found_error("policy")
    return call.json(views.render_policy(row))


@ROUTES.add("GET /v1/acl/policy/name/{name}", ACL_READ, answers.Policy, NAME, NOT_FOUND, blocking)
async def read_by_name(call: Call) -> Reply:
    """Read a policy by name."""
    row = policy_by_name(latest_state(call), call.require_name("Missing policy Name"))
    if row is None:
        raise not_found_error("policy")
    return call.json(views.render_policy(row))


@ROUTES.add("PUT /v1/acl/policy/{id}", ACL_WRITE, answers.Policy, ID, *EDITS, warns_of(policy_peers))
async def update(call: Call, body: bodies.PolicyBody) -> Reply:
    """Update a policy."""
    policy_id = call.require_name("Missing policy ID")
    old = get_policy(latest_state(call), policy_id)
    row = bodies.to_policy(body, old.rules if old else "")
    if row.id not in ("", policy_id):
        raise BadRequest("Policy ID in URL and payload do not match")
    if old is None:
        raise not_found_error("policy")
    return await _save_policy(call, replace(row, id=policy_id, name=row.name or old.name), Mode.UPDATE)


@ROUTES.add("DELETE /v1/acl/policy/{id}", ACL_WRITE, bool, ID, *EDITS, warns_of(policy_peers))
async def delete(call: Call) -> Reply:
    """Delete a policy."""
    policy_id = call.require_name("Missing policy ID")
    if get_policy(latest_state(call), policy_id) is None:
        raise NotFound("Cannot find policy to delete")
    review.require_shown(call, impact.of_grant_deletion(call, "policy", policy_id))
    texts = list(impact.of_policy_deletion(call, policy_id))
    await remove(call, policy=policy_id)
    return call.json(True, warning_header(texts, "see weft doctor"))


@IMPACT_ROUTES.add("GET /v1/impact/policy/{id}", ACL_READ, _Warnings, ID)
async def preview_deletion(call: Call) -> Reply:
    """Say what deleting a policy would cut off."""
    return call.json(list(impact.of_policy_deletion(call, call.require_name("Missing policy ID"))))


async def _save_policy(call: Call, row: Policy, mode: Mode) -> Reply:
    await store(call, row, mode)
    written = get_policy(latest_state(call), row.id)
    if written is None:  # deleted concurrently
        raise not_found_error("policy")
    return call.json(views.render_policy(written))
