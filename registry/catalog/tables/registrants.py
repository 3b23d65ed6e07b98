"""Records which token has registered each instance, so that the instance can outlive it, or end with it.

An instance that was registered on its own machine *owns its access*: while its row exists, that machine's
agent may keep it registered, whatever has become of the token. Only a revocation, or the instance's final
deregistration, deletes the row.
"""

from dataclasses import dataclass, replace

from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft, on_delete, on_put
from ..state import State
from ..table import Expiry, Table
from .acl_tokens import TOKENS, Login, Token, login_from_pb
from .machines import AWAY_MS, entries_of, machine_accessor
from .members import MEMBERS, Member
from .removed_agents import REMOVED_AGENTS, RemovedAgent
from .services import SERVICES, Service


@dataclass(frozen=True, slots=True)
class Registrant:
    """The token `accessor_id` has registered an instance of `entry`.

    `proof` is a code of the token's secret under the machine's key. It lets that machine recognise the secret
    after the token's end, and is "" if the registration came from elsewhere. `away_ms` is when the instance
    left the catalog without its agent's knowledge, or 0.
    """

    node: str
    service_id: str
    entry: str
    accessor_id: str
    login: Login | None = None
    proof: str = ""
    ends_with_token: bool = False
    reads_catalog: bool = False  # the token could read all services and nodes
    away_ms: int = 0


REGISTRANTS = Table(Layout("registrant", Registrant), place=122, key=("node", "service_id"))
REGISTRANTS_BY_ACCESSOR = REGISTRANTS.index("accessor_id", "node", "service_id")
REGISTRANTS_BY_PROOF = REGISTRANTS.index("node", "proof", "service_id", where="proof")
_EXPIRY = Expiry(REGISTRANTS, REGISTRANTS.index("away_ms", "node", "service_id", where="away_ms"), AWAY_MS)


def belongs_to_machine(state: State, node: str, service_id: str) -> bool:
    """Whether the machine's list names the instance's service, and it was not registered from elsewhere."""
    entries = entries_of(state, node)
    if row := state[REGISTRANTS].get((node, service_id)):
        is_local = row.proof or row.accessor_id == machine_accessor(node, row.entry)
        return bool(is_local) and row.entry in entries
    service = state[SERVICES].get((node, service_id))
    return service is not None and service.entry in entries


def owns_access(state: State, node: str, service_id: str) -> bool:
    row = state[REGISTRANTS].get((node, service_id))
    return bool(row and row.proof) or belongs_to_machine(state, node, service_id)


def bound_to_token(state: State, accessor_id: str) -> list[Registrant]:
    return [row for row in state[REGISTRANTS_BY_ACCESSOR].prefix((accessor_id,)) if row.ends_with_token]


# Changes


def record_registrant(draft: Draft, node: str, command: command_pb2.Registrant) -> None:
    for service_id in command.service_ids:
        if service := draft.state[SERVICES].get((node, service_id)):
            who = (command.accessor_id, login_from_pb(command), command.proof)
            terms = (command.ends_with_token, command.reads_catalog)
            draft.put(REGISTRANTS, Registrant(node, service_id, service.entry, *who, *terms))


def keep_for_return(draft: Draft, service: Service) -> None:
    """Lets the row outlast a deregistration that the instance's agent will undo. Call it before that."""
    row = draft.state[REGISTRANTS].get((service.node, service.id))
    if row and row.proof:
        draft.put(REGISTRANTS, replace(row, away_ms=draft.now_ms))


def end_instance(draft: Draft, node: str, service_id: str) -> None:
    """Deregisters an instance for good, which revokes its credential and its certificates."""
    draft.delete_key(REGISTRANTS, node, service_id)
    draft.delete_key(SERVICES, node, service_id)


def release_instances(stamp: Stamp, accessor_id: str) -> Command:
    """Builds the command after which no instance ends with this token."""
    command = new_command(stamp)
    command.release_instances.accessor_id = accessor_id
    return command


@handles("release_instances")
def _apply_release_instances(draft: Draft, command: command_pb2.ReleaseInstances) -> str:
    for row in bound_to_token(draft.state, command.accessor_id):
        draft.put(REGISTRANTS, replace(row, ends_with_token=False))
    return ""


@on_delete(TOKENS)
def _end_with_token(draft: Draft, token: Token) -> None:
    for row in bound_to_token(draft.state, token.accessor_id):
        end_instance(draft, row.node, row.service_id)


@on_put(SERVICES)
def _follow_service(draft: Draft, _old: Service | None, service: Service) -> None:
    row = draft.state[REGISTRANTS].get((service.node, service.id))
    if row and row.entry != service.entry:
        draft.delete(REGISTRANTS, row)
    elif row and row.away_ms:
        draft.put(REGISTRANTS, replace(row, away_ms=0))


@on_delete(SERVICES)
def _delete_with_service(draft: Draft, service: Service) -> None:
    row = draft.state[REGISTRANTS].get((service.node, service.id))
    if row and not row.away_ms:
        draft.delete(REGISTRANTS, row)


@on_put(REMOVED_AGENTS)
def _delete_on_removal(draft: Draft, _old: RemovedAgent | None, removal: RemovedAgent) -> None:
    rows = draft.state[REGISTRANTS].prefix((removal.node,))
    draft.delete(REGISTRANTS, *(row for row in rows if row.away_ms))


@on_put(MEMBERS)
def _delete_on_replacement(draft: Draft, old: Member | None, member: Member) -> None:
    if member.replaces(old):
        draft.delete(REGISTRANTS, *draft.state[REGISTRANTS].prefix((member.node,)))
