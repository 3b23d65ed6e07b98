"""`/v1/acl/templated-polic*`, `/v1/acl/replication` and `/v1/internal/acl/authorize`."""

from typing import Annotated

from weft.answers import acl as answers
from weft.answers.marks import MAY_BE_EMPTY, Limit

from ...acl.access import LABELLED, PLAIN, Access
from ...acl.templates import TEMPLATES, Template
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.operation import NOT_FOUND, Rights
from ..http.permission import ACL_READ, IN_HANDLER, OPEN
from ..http.respond import Reply
from ..http.route import diagnostic, with_meta
from . import views
from .bodies import TemplateVariables
from .context import require_acls

ROUTES = Routes("acl", before=require_acls)
_NAME = parameters.text("name", "The template's name, such as `builtin/service`.")
_Templates = Annotated[dict[str, answers.PolicyTemplate], "By name."]
_Checks = list[answers.Authorization]


@ROUTES.add("GET /v1/acl/templated-policies", ACL_READ, _Templates, with_meta)
async def list_templates(call: Call) -> Reply:
    """List policy templates."""
    return call.json(views.render_templates())


@ROUTES.add(
    "GET /v1/acl/templated-policy/name/{name}", ACL_READ, answers.PolicyTemplate, _NAME, NOT_FOUND, with_meta
)
async def read(call: Call) -> Reply:
    """Read a policy template."""
    return call.json(views.render_template(_require_template(call)))


@ROUTES.add(
    "POST /v1/acl/templated-policy/preview/{name}", ACL_READ, answers.Policy, _NAME, NOT_FOUND, diagnostic
)
async def preview(call: Call, body: Annotated[TemplateVariables, MAY_BE_EMPTY]) -> Reply:
    """Preview the policy that a template makes."""
    template = _require_template(call)
    name = body["Name"]
    shown: answers.Policy = {
        "ID": "",
        "Name": f"synthetic-policy-{template.name.rpartition('/')[2]}-{name}".rstrip("-"),
        "Description": f"synthetic policy generated from templated policy: {template.name}",
        "Rules": template.render(name),
        "Datacenters": [],
        "Hash": None,
        "CreateIndex": 0,
        "ModifyIndex": 0,
    }
    return call.json(shown)


def _require_template(call: Call) -> Template:
    name = call.require_name("Missing templated policy Name")
    if name not in TEMPLATES:
        raise NotFound(f"Invalid templated policy Name: {name[:128]}")
    return TEMPLATES[name]


@ROUTES.add("GET /v1/acl/replication", OPEN, answers.Replication, with_meta)
async def replication_status(call: Call) -> Reply:
    """Read the state of ACL replication.

    It is always off.
    """
    shown: answers.Replication = {
        "Enabled": False,
        "Running": False,
        "SourceDatacenter": "",
        "ReplicationType": "",
        "ReplicatedIndex": 0,
        "ReplicatedTokenIndex": 0,
        "LastSuccess": "0001-01-01T00:00:00Z",
        "LastError": "0001-01-01T00:00:00Z",
    }
    return call.json(shown)


@ROUTES.add("POST /v1/internal/acl/authorize", IN_HANDLER, _Checks, Rights("none"), diagnostic)
async def authorize(call: Call, body: Annotated[_Checks, Limit(64), "At most 64."]) -> Reply:
    """Check rights of the request's own token."""
    return call.json([_check_permission(call, question) for question in body])


def _check_permission(call: Call, question: answers.Authorization) -> answers.Authorization:
    resource = question["Resource"]
    segment = question["Segment"]
    word = question["Access"]
    if word not in ("read", "list", "write"):
        raise BadRequest('Access: must be "read", "list" or "write"')
    access = Access[word.upper()]
    if resource == "intention":
        allowed = call.caller.may.allows_intention(segment, access)
    elif resource in LABELLED or resource in PLAIN:
        allowed = call.caller.may.allows(resource, segment, access)
    else:
        raise BadRequest(f"Resource: {resource[:40]!r} is not a valid ACL resource")
    return {"Resource": resource, "Segment": segment, "Access": word, "Allow": allowed}
