"""`/v1/operator/machine*`: the services that each agent and server may run without a token."""

from typing import Annotated, TypedDict

from weft.answers import operator as answers
from weft.answers.marks import Limit
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.catalog.v1.loss_pb2 import Receipt
from weft.protocol.node_names import find_node

from ...catalog.command import Stamp
from ...catalog.cross_table.machine_lists import CHANGED, change_machine, instances_of
from ...catalog.servers import SERVER_SERVICE, is_server_node, server_rows
from ...catalog.state import State
from ...catalog.tables.holders import instance_names
from ...catalog.tables.losses import RECEIPTS
from ...catalog.tables.machines import ENTRIES_MAX, MACHINES, WATCH_MACHINES, check_entries, entries_of
from ...catalog.tables.members import MEMBERS, WATCH_MEMBERS
from ...catalog.tables.registrants import REGISTRANTS
from ...catalog.tables.services import watch_service
from .. import review
from ..catalog.common_parameters import NODE
from ..http.cas import CAS, apply_cas
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.operation import Status, Text
from ..http.permission import (
    ACL_WRITE,
    OPERATOR_READ,
)
from ..http.respond import Reply

_KIND = "machine"  # of a receipt

ROUTES = Routes("operator")
Entries = Annotated[list[Annotated[str, Limit(None)]], Limit(ENTRIES_MAX)]
_UNKNOWN = Status(404, Annotated[Text, "The node is neither an agent that has joined nor a server."])
_STALE = Status(409, Annotated[Text, "`cas` does not match."])


class MachineRequest(TypedDict):
    Add: Annotated[
        Entries, "Names of services, and `KIND/NAME` for gateways, such as `mesh-gateway/mesh-gateway`."
    ]
    Remove: Entries


@ROUTES.add("GET /v1/operator/machines", OPERATOR_READ, list[answers.Machine])
def list_machines(reading: ReadRequest) -> ReadResult:
    """List the services that each machine may run."""
    state = reading.state
    found = state.read(
        sorted(_machine_nodes(state)), WATCH_MACHINES, WATCH_MEMBERS, watch_service(SERVER_SERVICE)
    )
    return read_result(found, [_render(state, node) for node in found.rows])


@ROUTES.add(
    "PUT /v1/operator/machine/{node}",
    ACL_WRITE,
    answers.MachineChange,
    NODE,
    CAS,
    _UNKNOWN,
    _STALE,
    review.ACCEPT,
    review.SHOWN,
    review.reviewed,
)
async def change(call: Call, body: MachineRequest) -> Reply:
    """Change the services that a machine may run.

    Taking one off deregisters its instances on that node, and revokes their certificates.
    """
    node = find_node(call.require_name("Missing node name"), _machine_nodes(call.parts.log.view()))
    add = to_entries("Add", body["Add"])
    remove = to_entries("Remove", body["Remove"])
    if both := set(add).intersection(remove):
        raise BadRequest(f"{min(both)} is in both Add and Remove")
    apply_cas(call, "machine's allowlist", MACHINES, node)
    before = call.parts.log.view()

    def build(stamp: Stamp) -> Command:
        return change_machine(stamp, node, add, remove, call.caller.accessor_id)

    listed = entries_of(before, node)
    known = [entry for entry in remove if entry in listed or (_KIND, f"{node}/{entry}") in before[RECEIPTS]]
    if known:
        receipt = Receipt(kind=_KIND, names=[f"{node}/{entry}" for entry in known])
        result = await review.propose(call, build, receipt)
    else:
        result = await call.parts.writer.propose(build)
    revoked = instances_of(before, node, set(remove).intersection(listed))
    shown: answers.MachineChange = {
        **_render(call.parts.log.view(), node),
        "Unknown": [entry for entry in remove if entry not in known],
        "Changed": result.value == CHANGED,
        "Revoked": instance_names(before, [(node, service_id) for service_id in revoked]),
        "WorkingTokens": _working_tokens(call, before, node, revoked),
    }
    return call.json(shown)


def _machine_nodes(state: State) -> set[str]:
    return {member.node for member in state[MEMBERS].values()} | {row.node for row in server_rows(state)}


def _working_tokens(call: Call, state: State, node: str, service_ids: list[str]) -> list[str]:
    acl = call.parts.server.authenticator
    rows = filter(None, (state[REGISTRANTS].get((node, service_id)) for service_id in service_ids))
    return sorted({row.accessor_id for row in rows if acl and acl.by_accessor(state, row.accessor_id)})


def to_entries(name: str, given: list[str]) -> tuple[str, ...]:
    entries = tuple(sorted(set(given)))
    check_entries(name, entries)
    return entries


def _render(state: State, node: str) -> answers.Machine:
    row = state[MACHINES].get((node,))
    return {
        "Node": node,
        "Server": is_server_node(state, node),
        "Services": list(row.entries) if row else [],
        "ModifyIndex": row.indexes.modify if row else 0,
    }
