"""The command behind `weft machine`, which changes the allowlist of services that a machine may run.

Removing a service revokes its instances there, and its local secret (the stand-in for an ACL token).
"""

from collections.abc import Collection, Iterable
from dataclasses import replace

from weft.pb.catalog.v1 import enrolment_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import NotFound
from ..command import Stamp, handles, new_command
from ..draft import Draft, on_delete, on_put
from ..servers import is_server_node
from ..state import State
from ..tables.holders import revoke_instance
from ..tables.machines import MACHINES, adders_of, check_entries, entries_of, set_entries
from ..tables.members import MEMBERS, Member
from ..tables.registrants import REGISTRANTS
from ..tables.removed_agents import REMOVED_AGENTS, RemovedAgent
from ..tables.secret_generations import revoke_local_secrets
from ..tables.services import SERVICES

CHANGED = "changed"


def is_machine(state: State, node: str) -> bool:
    return (node,) in state[MEMBERS] or is_server_node(state, node)


def instances_of(state: State, node: str, entries: Collection[str]) -> list[str]:
    """The ids of the node's instances of these entries, with those that are away."""
    ids = {row.id for row in state[SERVICES].prefix((node,)) if row.entry in entries}
    ids |= {row.service_id for row in state[REGISTRANTS].prefix((node,)) if row.entry in entries}
    return sorted(ids)


def change_machine(
    stamp: Stamp, node: str, add: Iterable[str], remove: Iterable[str], accessor_id: str
) -> Command:
    """Builds the command. Its result is CHANGED or "". It fails with NotFound unless `node` is a machine."""
    command = new_command(stamp)
    command.change_machine.CopyFrom(
        enrolment_pb2.ChangeMachine(node=node, add=add, remove=remove, accessor_id=accessor_id)
    )
    return command


@handles("change_machine")
def _apply_change_machine(draft: Draft, command: enrolment_pb2.ChangeMachine) -> str:
    node = command.node
    if not is_machine(draft.state, node):
        raise NotFound(f"{node[:128]!r} is neither an agent that has joined nor a server")
    before = set(entries_of(draft.state, node))
    after = before.union(command.add).difference(command.remove)
    check_entries("Add", after)
    if after == before:
        return ""
    for service_id in instances_of(draft.state, node, before - after):
        revoke_instance(draft, node, service_id)
    revoke_local_secrets(draft, node, before - after)
    set_entries(
        draft, node, after, adders_of(draft.state, node) | dict.fromkeys(after - before, command.accessor_id)
    )
    return CHANGED


@on_delete(MEMBERS)
def _keep_for_return(draft: Draft, member: Member) -> None:
    if row := draft.state[MACHINES].get((member.node,)):
        draft.put(MACHINES, replace(row, left_ms=draft.now_ms))


@on_put(REMOVED_AGENTS)
def _delete_on_removal(draft: Draft, _old: RemovedAgent | None, removal: RemovedAgent) -> None:
    if not is_server_node(draft.state, removal.node):
        draft.delete_key(MACHINES, removal.node)
