"""Tracks the credentials and leaf keys that each token has obtained, because they outlive the token."""

from collections.abc import Generator
from dataclasses import dataclass

from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ..columns import SERIAL, Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..state import State
from ..table import Expiry, Table
from .acl_tokens import Login, get_token, login_from_pb, login_to_pb
from .credentials import CREDENTIALS, CREDENTIALS_BY_ACCESSOR, delete_credential
from .imported_acl import TOKEN, get_imported
from .leaves import LEAVES, LeafRecord, revoke_leaf, serial_bytes, service_leaf_key
from .suspended_credentials import SUSPENDED, SUSPENDED_BY_ACCESSOR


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


def obtained_by_token(state: State, accessor_id: str) -> list[str]:
    """Lists what the token obtained: instance keys for credentials, then `service/<name>` for leaves."""
    instances = [row.instance_key for row in state[CREDENTIALS_BY_ACCESSOR].prefix((accessor_id,))]
    instances += [row.instance_key for row in state[SUSPENDED_BY_ACCESSOR].prefix((accessor_id,))]
    return instances + sorted({row.instance_key for row in _leaves_of_token(state, accessor_id)})


def login_of(state: State, accessor_id: str) -> Login | None:
    """Returns the login that created an ACL token, to record with the credentials that the token obtains."""
    shared = get_imported(state, TOKEN, accessor_id)
    token = shared.token() if shared else get_token(state, accessor_id)
    return token.login if token else None


def all_holders(state: State) -> dict[str, Login | None]:
    """Maps the accessor id of each token that obtained a credential or leaf certificate to its login.

    It covers the credentials and certificates that are still recorded, including suspended credentials.
    """
    leaves = (
        holder for holder in state[LEAF_HOLDERS].values() if (holder.leaf_key, holder.serial) in state[LEAVES]
    )
    found: dict[str, Login | None] = {}
    for rows in state[CREDENTIALS_BY_ACCESSOR].values(), state[SUSPENDED_BY_ACCESSOR].values(), leaves:
        for row in rows:
            found[row.accessor_id] = row.login or found.get(row.accessor_id)
    return found


def orphaned_logins(state: State) -> dict[str, Login]:
    """The logins whose tokens are gone, but whose credentials or leaves still work, by accessor id."""
    return {
        accessor: login
        for accessor, login in all_holders(state).items()
        if login and not (get_token(state, accessor) or get_imported(state, TOKEN, accessor))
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


def revoke_by_token(stamp: Stamp, accessor_id: str) -> Command:
    """Revokes the credentials and leaves that `obtained_by_token` lists. The instances stay registered."""
    command = new_command(stamp)
    command.revoke_by_token.accessor_id = accessor_id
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
def _apply_revoke_by_token(draft: Draft, command: command_pb2.RevokeByToken) -> Generator[None, None, str]:
    before = draft.state
    for credential in before[CREDENTIALS_BY_ACCESSOR].prefix((command.accessor_id,)):
        delete_credential(draft, credential.instance_key)
        yield
    for suspended in before[SUSPENDED_BY_ACCESSOR].prefix((command.accessor_id,)):
        draft.delete(SUSPENDED, suspended)
        yield
    for leaf in _leaves_of_token(before, command.accessor_id):
        revoke_leaf(draft, leaf)
        yield
    return ""
