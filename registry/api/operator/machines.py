"""`/v1/operator/machine*`: the services that each agent and server may run without a token."""

from weft.answers import operator as answers

from ...catalog.cross_table.machine_lists import CHANGED, change_machine, instances_of
from ...catalog.servers import SERVER_SERVICE, is_server_node, server_rows
from ...catalog.state import State
from ...catalog.tables.holders import instance_names
from ...catalog.tables.machines import ENTRIES_MAX, MACHINES, WATCH_MACHINES, check_entries, entries_of
from ...catalog.tables.members import MEMBERS, WATCH_MEMBERS
from ...catalog.tables.registrants import REGISTRANTS
from ...catalog.tables.services import watch_service
from ...local_services.fields import Fields
from ..http.cas import apply_cas
from ..http.errors import BadRequest
from ..http.handling import Call, ReadRequest, ReadResult, read_result
from ..http.permission import ACL_WRITE, OPERATOR_READ
from ..http.respond import Reply
from ..http.route import Route, read, write


def list_machines(reading: ReadRequest) -> ReadResult:
    state = reading.state
    nodes = {member.node for member in state[MEMBERS].values()} | {row.node for row in server_rows(state)}
    found = state.read(sorted(nodes), WATCH_MACHINES, WATCH_MEMBERS, watch_service(SERVER_SERVICE))
    return read_result(found, [_render(state, node) for node in found.rows])


async def change(call: Call) -> Reply:
    """Adds entries to a machine's list, and takes others off, which revokes their instances there."""
    node = call.require_name("Missing node name")
    add, remove = call.parse_body(_parse_change)
    apply_cas(call, "machine's list", MACHINES, node)
    before = call.parts.log.view()
    result = await call.parts.writer.propose(
        lambda stamp: change_machine(stamp, node, add, remove, call.caller.accessor_id)
    )
    revoked = instances_of(before, node, set(remove).intersection(entries_of(before, node)))
    shown: answers.MachineChange = {
        **_render(call.parts.log.view(), node),
        "Changed": result.value == CHANGED,
        "Revoked": instance_names(before, [(node, service_id) for service_id in revoked]),
        "WorkingTokens": _working_tokens(call, before, node, revoked),
    }
    return call.json(shown)


def _working_tokens(call: Call, state: State, node: str, service_ids: list[str]) -> list[str]:
    acl = call.parts.server.authenticator
    rows = filter(None, (state[REGISTRANTS].get((node, service_id)) for service_id in service_ids))
    return sorted({row.accessor_id for row in rows if acl and acl.by_accessor(state, row.accessor_id)})


def parse_entries(fields: Fields, name: str) -> tuple[str, ...]:
    entries = tuple(sorted(set(fields.long_texts(name, ENTRIES_MAX))))
    check_entries(name, entries)
    return entries


def _parse_change(fields: Fields) -> tuple[tuple[str, ...], tuple[str, ...]]:
    add = parse_entries(fields, "Add")
    remove = parse_entries(fields, "Remove")
    if both := set(add).intersection(remove):
        raise BadRequest(f"{min(both)} is in both Add and Remove")
    return add, remove


def _render(state: State, node: str) -> answers.Machine:
    row = state[MACHINES].get((node,))
    return {
        "Node": node,
        "Server": is_server_node(state, node),
        "Services": list(row.entries) if row else [],
        "ModifyIndex": row.indexes.modify if row else 0,
    }


ROUTES: tuple[Route, ...] = (
    read("/v1/operator/machines", list_machines, OPERATOR_READ),
    write("PUT", "/v1/operator/machine/:node", change, ACL_WRITE),
)
