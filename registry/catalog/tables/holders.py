"""Finds and revokes what a token has obtained: instances, credentials and the keys of leaves."""

from collections.abc import Collection
from dataclasses import dataclass, replace

from weft.kernel.steps import Steps
from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.machines import SIDECAR_SUFFIX
from weft.protocol.peers import split_qualified

from ..columns import SERIAL, Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..state import State
from ..table import Expiry, Table
from .acl_tokens import Login, get_token, login_from_pb, login_to_pb
from .credentials import CREDENTIALS, CREDENTIALS_BY_ACCESSOR, delete_credential
from .imported_acl import TOKEN, get_imported
from .leaves import LEAVES, LeafRecord, revoke_leaf, serial_bytes, service_leaf_key
from .members import MEMBERS_BY_ACCESSOR
from .registrants import REGISTRANTS, REGISTRANTS_BY_ACCESSOR, belongs_to_machine, end_instance
from .services import SERVICES, instance_key, split_instance_key
from .suspended_credentials import SUSPENDED, SUSPENDED_BY_ACCESSOR

Place = tuple[str, str]
"""The node and the id of an instance."""


@dataclass(frozen=True, slots=True)
class LeafHolder:
    """Records that an ACL token obtained a leaf certificate's key. A service's tokens share one leaf."""

    accessor_id: str
    leaf_key: str
    serial: int
    not_after_ms: int
    login: Login | None = None


LEAF_HOLDERS = Table(
    Layout("leaf_holder", LeafHolder, converted={"serial": SERIAL}), place=46, key=("accessor_id", "serial")
)
_EXPIRY = Expiry(
    LEAF_HOLDERS, LEAF_HOLDERS.index("not_after_ms", "accessor_id", "serial"), of_certificates=True
)


def obtained_by_token(state: State, accessor_id: str, *, only_holders: bool = False) -> list[str]:
    """Lists what the token's revocation ends: instance keys, then `service/<name>` for leaves."""
    instances = places_of_token(state, accessor_id)
    if only_holders:
        instances -= without_credential(state, accessor_id)
    leaves = {row.instance_key for row in _leaves_of_token(state, accessor_id)}
    return instance_names(state, instances) + sorted(leaves)


def places_of_token(state: State, accessor_id: str) -> set[Place]:
    """Returns the instances that the token has registered, or obtained a credential for."""
    return {*_registered_by(state, accessor_id), *_credentials_of(state, accessor_id)}


def adopted_from_token(state: State, accessor_id: str) -> list[str]:
    """Lists the instances that the token has registered, but that belong to their machines."""
    places = ((row.node, row.service_id) for row in state[REGISTRANTS_BY_ACCESSOR].prefix((accessor_id,)))
    return instance_names(state, {place for place in places if belongs_to_machine(state, *place)})


def registered_from_elsewhere(state: State, accessor_id: str) -> list[str]:
    rows = state[REGISTRANTS_BY_ACCESSOR].prefix((accessor_id,))
    return instance_names(state, {(row.node, row.service_id) for row in rows if not row.proof})


def instance_names(state: State, places: Collection[Place]) -> list[str]:
    """The sorted instance keys. A service's key stands for its sidecar too."""
    sidecars = {(node, service_id + SIDECAR_SUFFIX) for node, service_id in places}
    return sorted(instance_key(state.datacenter, *place) for place in places if place not in sidecars)


def without_credential(state: State, accessor_id: str) -> set[Place]:
    """The token's instances that hold no credential. An application and its proxies count as one."""
    places = _registered_by(state, accessor_id)
    holders = {place for node in {node for node, _ in places} for place in _applications_in_mesh(state, node)}
    return {place for place in places if _application_of(state, *place) not in holders}


def _applications_in_mesh(state: State, node: str) -> list[Place]:
    ids = {row.id for row in state[SERVICES].prefix((node,))}
    ids |= {row.service_id for row in state[REGISTRANTS].prefix((node,))}  # also those that are away
    keys = {service_id: (instance_key(state.datacenter, node, service_id),) for service_id in ids}
    return [
        _application_of(state, node, service_id)
        for service_id, key in keys.items()
        if key in state[CREDENTIALS] or key in state[SUSPENDED]
    ]


def _application_of(state: State, node: str, service_id: str) -> Place:
    service = state[SERVICES].get((node, service_id))
    return node, service.application_id if service else service_id.removesuffix(SIDECAR_SUFFIX)


def _registered_by(state: State, accessor_id: str) -> list[Place]:
    """What belongs to a machine counts as obtained by its agent's token, and by no other."""
    rows = state[REGISTRANTS_BY_ACCESSOR].prefix((accessor_id,))
    places = [(row.node, row.service_id) for row in rows]
    places = [place for place in places if not belongs_to_machine(state, *place)]
    for member in state[MEMBERS_BY_ACCESSOR].prefix((accessor_id,)):
        running = ((member.node, service.id) for service in state[SERVICES].prefix((member.node,)))
        places += [place for place in running if belongs_to_machine(state, *place)]
    return places


def _credentials_of(state: State, accessor_id: str) -> list[Place]:
    keys = [row.instance_key for row in state[CREDENTIALS_BY_ACCESSOR].prefix((accessor_id,))]
    keys += [row.instance_key for row in state[SUSPENDED_BY_ACCESSOR].prefix((accessor_id,))]
    places = (split_instance_key(key)[1:] for key in keys)
    return [place for place in places if not belongs_to_machine(state, *place)]


def login_of(state: State, accessor_id: str) -> Login | None:
    """Returns the login that created an ACL token, to record with the credentials that the token obtains."""
    shared = get_imported(state, TOKEN, accessor_id)
    token = shared.token() if shared else get_token(state, accessor_id)
    return token.login if token else None


def all_holders(state: State) -> dict[str, Login | None]:
    """Maps the accessor id of each token that has obtained something that remains to its login."""
    leaves = (
        holder for holder in state[LEAF_HOLDERS].values() if (holder.leaf_key, holder.serial) in state[LEAVES]
    )
    found: dict[str, Login | None] = {}
    credentials = state[CREDENTIALS_BY_ACCESSOR].values(), state[SUSPENDED_BY_ACCESSOR].values()
    for rows in *credentials, state[REGISTRANTS].values(), leaves:
        for row in rows:
            found[row.accessor_id] = row.login or found.get(row.accessor_id)
    return found


def obtained_by_peer(state: State, peer: str) -> dict[str, list[str]]:
    """Maps each token of a peer that has obtained something here to its `obtained_by_token`."""
    accessors = (accessor for accessor in all_holders(state) if split_qualified(accessor)[1] == peer)
    return {accessor: names for accessor in accessors if (names := obtained_by_token(state, accessor))}


def orphaned_logins(state: State) -> dict[str, Login]:
    """The logins whose tokens are gone, but whose credentials or leaves still work, by accessor id."""
    return {
        accessor: login
        for accessor, login in all_holders(state).items()
        if login
        and not (get_token(state, accessor) or get_imported(state, TOKEN, accessor))
        and obtained_by_token(state, accessor)
    }


def count_without_token(state: State) -> int:
    return len(state[CREDENTIALS]) - len(state[CREDENTIALS_BY_ACCESSOR])


def _leaves_of_token(state: State, accessor_id: str) -> list[LeafRecord]:
    rows = state[LEAF_HOLDERS].prefix((accessor_id,))
    return [leaf for row in rows if (leaf := state[LEAVES].get((row.leaf_key, row.serial)))]


# Changes


def record_leaf_holder(
    stamp: Stamp, accessor_id: str, service: str, serial: int, login: Login | None = None
) -> Command:
    """Builds the command that records a LeafHolder. It does nothing if the certificate is already revoked."""
    command = new_command(stamp)
    command.record_leaf_holder.CopyFrom(
        command_pb2.RecordLeafHolder(
            accessor_id=accessor_id, service=service, serial=serial_bytes(serial), login=login_to_pb(login)
        )
    )
    return command


def revoke_by_token(stamp: Stamp, accessor_id: str, *, only_holders: bool = False) -> Command:
    """Revokes what `obtained_by_token` lists. An instance that another token has registered stays.

    An instance that `only_holders` spares can be revoked later, but the token's secret no longer keeps it.
    """
    command = new_command(stamp)
    command.revoke_by_token.accessor_id = accessor_id
    command.revoke_by_token.only_holders = only_holders
    return command


@handles("record_leaf_holder")
def _apply_record_leaf_holder(draft: Draft, command: command_pb2.RecordLeafHolder) -> str:
    key = service_leaf_key(command.service)
    serial = int.from_bytes(command.serial, "big")
    if leaf := draft.state[LEAVES].get((key, serial)):
        holder = LeafHolder(command.accessor_id, key, serial, leaf.not_after_ms, login_from_pb(command))
        draft.put(LEAF_HOLDERS, holder)
    return ""


@handles("revoke_by_token")
def _apply_revoke_by_token(draft: Draft, command: command_pb2.RevokeByToken) -> Steps[str]:
    before = draft.state
    spared = without_credential(before, command.accessor_id) if command.only_holders else set()
    for place in _registered_by(before, command.accessor_id):
        if place not in spared:
            revoke_instance(draft, *place)
        elif (row := draft.state[REGISTRANTS].get(place)) and row.accessor_id == command.accessor_id:
            draft.put(REGISTRANTS, replace(row, proof=""))
        yield
    for place in _credentials_of(before, command.accessor_id):
        _revoke_credential(draft, *place)
        yield
    for leaf in _leaves_of_token(before, command.accessor_id):
        revoke_leaf(draft, leaf)
        yield
    return ""


def revoke_instance(draft: Draft, node: str, service_id: str) -> None:
    """Ends an instance, also one that is away, so that its machine cannot bring it back."""
    end_instance(draft, node, service_id)
    _revoke_credential(draft, node, service_id)


def _revoke_credential(draft: Draft, node: str, service_id: str) -> None:
    key = instance_key(draft.state.datacenter, node, service_id)
    delete_credential(draft, key)
    draft.delete_key(SUSPENDED, key)
