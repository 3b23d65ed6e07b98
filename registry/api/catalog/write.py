"""`/v1/catalog/register` and `/v1/catalog/deregister`: direct writes to the catalog."""

from contextlib import suppress
from dataclasses import replace
from typing import Annotated, NotRequired, TypedDict

from weft.answers.catalog import Credential
from weft.answers.marks import NEEDED, Limit, Reading
from weft.kernel import codes
from weft.pb.catalog.v1.command_pb2 import Command, Registrant
from weft.protocol.check_outputs import code_to_store
from weft.protocol.holders import REGISTRANT_HEADER

from ...acl.caller import Caller
from ...catalog.command import Stamp
from ...catalog.cross_table import registrations
from ...catalog.cross_table.registrations import (
    deregister_check,
    deregister_node,
    deregister_services,
    with_suspension,
)
from ...catalog.limits import CHECKS_PER_COMMAND_MAX
from ...catalog.servers import is_server_node
from ...catalog.state import State
from ...catalog.tables.checks import Check
from ...catalog.tables.machines import MACHINES, machine_accessor
from ...catalog.tables.members import MEMBERS
from ...catalog.tables.nodes import NODES, Node
from ...catalog.tables.registrants import REGISTRANTS, owns_access
from ...catalog.tables.removed_agents import REMOVED_AGENTS
from ...catalog.tables.services import Service
from ...catalog.tables.suspended_credentials import get_suspended
from ...errors import NotFound as RowNotFound
from ...identity.machine_tokens import with_agent_rights
from ...local_services.authorization import authorize_register
from ...local_services.registrar import Registrar
from ...local_services.service_definition import NodeRef, listed_checks
from ...local_services.validation import check_node, check_rows
from ...replica.attempts import rely_on
from ..http import parameters
from ..http.audit import SYNC
from ..http.declare import Routes
from ..http.errors import BadRequest, Forbidden, NoSuchDatacenter
from ..http.handling import Call
from ..http.operation import Header, Rights, Status, Text
from ..http.permission import IN_HANDLER
from ..http.respond import JSON_TYPE, Reply
from . import bodies, permission
from .common_parameters import CREDENTIAL, HOLDS

ROUTES = Routes("catalog")
_CODES = parameters.text("codes", "For agents. The `Code` of each check, in order and separated by commas.")
_REGISTRANT = parameters.text(
    "registrant", "For agents. It proves that the instance was registered at its agent, and says from where."
)
_RESUME = parameters.text(
    "resume", "For agents. The digest of the instance's suspended credential, which then works again."
)
_REVOKE = parameters.flag(
    "revoke", "Revoke the credentials for good. Otherwise, the node's agent may resume them."
)
_OfNode = Annotated[str, "Of the node."]


@Reading(ignores=(*bodies.READ_ONLY, "ModifyIndex", "WriteRequest"))
class CatalogRegistration(TypedDict):
    Node: Annotated[str, NEEDED]
    ID: _OfNode
    Address: _OfNode
    Datacenter: _OfNode
    TaggedAddresses: dict[str, str]
    NodeMeta: dict[str, str]
    SkipNodeUpdate: Annotated[bool, "Leave an existing node as it is."]
    Service: NotRequired[bodies.ServiceBody]
    Check: NotRequired[bodies.HealthCheckBody]
    Checks: Annotated[list[bodies.HealthCheckBody], Limit(CHECKS_PER_COMMAND_MAX)]


@Reading(ignores=("Namespace", "Partition", "WriteRequest", "Address"))
class CatalogDeregistration(TypedDict):
    """Without `ServiceID` and `CheckID`, the whole node goes."""

    Node: Annotated[str, NEEDED]
    ServiceID: str
    CheckID: str
    Datacenter: str


@ROUTES.add(
    "PUT /v1/catalog/register",
    IN_HANDLER,
    bool | Credential,
    Rights(
        "`node:write` if the node or one of its own checks changes, and `service:write` on each service that "
        "it writes, replaces or is a proxy for"
    ),
    _CODES,
    CREDENTIAL,
    HOLDS,
    _REGISTRANT,
    _RESUME,
    Header(REGISTRANT_HEADER),
    Status(404, Annotated[Text, "A check names an unknown instance, or it lacks the credential in `holds`."]),
)
async def register(call: Call, body: CatalogRegistration) -> Reply:
    """Register a node, an instance and checks.

    It writes the catalog directly, and nothing runs these checks.
    """
    row = bodies.to_node(body, body["NodeMeta"], call.parts.datacenter)
    home = NodeRef(row.name, row.datacenter)
    services = [bodies.to_service(body["Service"], home, "Service.")] if "Service" in body else []
    checks = [bodies.to_check(check, row.name, path) for path, check in listed_checks(body, "")]
    if not row.name:
        raise BadRequest("Must provide node")
    wants_credential = CREDENTIAL.of(call.query)
    if wants_credential and not services:
        raise BadRequest("Missing service: ?credential requires a service instance")
    held = HOLDS.of(call.query)
    if held and not services:
        raise BadRequest("Missing service: ?holds requires a service instance")
    if held or wants_credential:
        call.caller.require_token()
    state = call.parts.log.view()
    _refuse_removed_agent(call, state, row.name)
    row = _node_to_register(row, state, skip=body["SkipNodeUpdate"])
    checks = _with_codes(call, checks)
    caller = with_agent_rights(state, call.caller, row.name, (service.id for service in services))
    if caller is not call.caller:
        rely_on(MACHINES, row.name)
    permission.require_node_write(caller, state, row)
    authorize_register(caller, state, services, checks)
    if (services or checks) and is_server_node(state, row.name):
        row = state[NODES].get((row.name,)) or row  # ignore the client's version of a server's node
    check_node(state, row)
    check_rows(state, row.address, services, checks, is_new=SYNC not in call.headers)
    bound = Registrar(call.caller, call.is_local).restrict(checks, services, state)
    digest = _resumed_digest(call, state, services[0]) if services else b""
    registrant = _registrant(call, caller, state, row.name) if services else None
    await call.parts.writer.propose(
        lambda stamp: registrations.register(
            stamp, row, services, bound, resumed_digest=digest, registrant=registrant
        )
    )
    if held:
        holder = _obtained_by(caller, state, services[0])
        await call.parts.credentials.hand_over(services[0].instance_key, held, holder)
    if not wants_credential:
        return call.json(True, {REGISTRANT_HEADER: registrant.accessor_id} if registrant else None)
    accessor_id = _obtained_by(caller, state, services[0])
    credential = await call.parts.credentials.mint(services[0].instance_key, accessor_id)
    return Reply(200, credential.to_json(), JSON_TYPE, {"Cache-Control": "no-store"})


def _registrant(call: Call, caller: Caller, state: State, node: str) -> Registrant | None:
    """Describes the caller if an agent passes its registration on, or if it takes a credential.

    Other rows of the catalog are data, which stay whatever becomes of their writer's token.
    """
    access = call.parts.server.access
    proof, _, code = _REGISTRANT.of(call.query).partition(".")
    if code and access.is_vouched(node, proof, code):
        return access.registrant(caller, proof)
    # An agent removes by itself what it has not registered.
    if CREDENTIAL.of(call.query) or HOLDS.of(call.query):
        return access.registrant(caller, "", may_end=(node,) not in state[MEMBERS])
    return None


def _obtained_by(caller: Caller, state: State, service: Service) -> str:
    """The accessor id to record with a credential. An agent asks on behalf of the instance's registrant."""
    if not (caller.runs and caller.runs.is_agent):
        return caller.accessor_id
    row = state[REGISTRANTS].get((service.node, service.id))
    return row.accessor_id if row else machine_accessor(service.node, service.entry)


def _refuse_removed_agent(call: Call, state: State, node: str) -> None:
    """A removed agent's last sync would bring its node back, with checks that nobody updates."""
    if (node,) in state[MEMBERS]:
        rely_on(REMOVED_AGENTS, node)
    elif SYNC in call.headers and (node,) in state[REMOVED_AGENTS] and not is_server_node(state, node):
        raise Forbidden(f"the agent of {node} has been removed")


def _with_codes(call: Call, checks: list[Check]) -> list[Check]:
    """Gives the checks their codes from `?codes`, if an agent has sent them."""
    if not (listed := _CODES.of(call.query)):
        return checks
    names = listed.split(",")
    if len(names) != len(checks):
        raise BadRequest("Invalid codes: the parameter must have one entry for each check")
    return [
        replace(check, code=code_to_store(check.output, codes.parse(name).code))
        for check, name in zip(checks, names, strict=True)
    ]


def _resumed_digest(call: Call, state: State, service: Service) -> bytes:
    """Returns the digest in `?resume` if it names a suspended credential of this instance, or else b"".

    The instance must own its access, or the token that obtained the credential must still exist.
    """
    try:
        row = get_suspended(state, service.instance_key, bytes.fromhex(_RESUME.of(call.query)))
    except ValueError:
        raise BadRequest("Invalid resume: the parameter must be the hex digest of a credential") from None
    if row is None:
        return b""
    acl = call.parts.server.authenticator
    has_token = acl is None or acl.by_accessor(state, row.accessor_id)
    return row.digest if has_token or owns_access(state, service.node, service.id) else b""


def _node_to_register(row: Node, state: State, *, skip: bool) -> Node:
    old = state[NODES].get((row.name,))
    if skip and old:
        return old
    if not row.address and not skip:
        raise BadRequest("Must provide address if SkipNodeUpdate is not set")
    return replace(row, id=old.id) if old and not row.id else row


@ROUTES.add(
    "PUT /v1/catalog/deregister",
    IN_HANDLER,
    Annotated[bool, "True, also if there was none."],
    Rights("`node:write` on the node, or `service:write` for an instance or its check"),
    _REVOKE,
)
async def deregister(call: Call, body: CatalogDeregistration) -> Reply:
    """Deregister a node, an instance or a check.

    A server's own registration also needs `operator:write`.
    """
    node = body["Node"]
    service_id = body["ServiceID"]
    check_id = body["CheckID"]
    if body["Datacenter"] not in ("", call.parts.datacenter):
        raise NoSuchDatacenter
    if not node:
        raise BadRequest("Must provide node")
    permission.require_delete(call.caller, call.parts.log.view(), node, service_id, check_id)
    suspends = _bypasses_agent(call, node)

    def build(stamp: Stamp) -> Command:
        if check_id:
            return deregister_check(stamp, node, check_id)
        command = (
            deregister_services(stamp, node, [service_id]) if service_id else deregister_node(stamp, node)
        )
        return with_suspension(command) if suspends else command

    with suppress(RowNotFound):
        await call.parts.writer.propose(build)
    return call.json(True)


def _bypasses_agent(call: Call, node: str) -> bool:
    """Whether a deregistration bypasses the node's agent, whose anti-entropy sync will undo it.

    Credentials are then only suspended. False with `?revoke`, and for the agent's own deregistrations, which
    are final.
    """
    state = call.parts.log.view()
    member = state[MEMBERS].get((node,))
    if _REVOKE.of(call.query) or member is None:
        return False
    return not member.accessor_id or call.caller.accessor_id != member.accessor_id
