"""Credentials: the secret of each service instance, with which its sidecar gets certificates.

Revoking a credential revokes the leaf certificates issued for it.
"""

from dataclasses import dataclass, field, replace

from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import CredentialRefused, NotFound
from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft, on_delete, on_put
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import Read, State
from ..table import Table, Watch
from .acl_tokens import Login, login_from_pb, login_to_pb
from .leaves import put_leaf, revoke_leaves, serial_bytes
from .services import SERVICES, Service, get_instance

DIGEST_BYTES = 32  # SHA-256


@dataclass(frozen=True, slots=True)
class CredentialRecord:
    """Proof that a secret was given to one instance. The secret itself is not stored."""

    instance_key: str
    digest: bytes = field(repr=False)  # SHA-256 of the secret
    minted_ms: int = 0
    accessor_id: str = ""  # the token that obtained the credential; empty below feature level 23
    login: Login | None = None  # of that token, which the credential outlives
    indexes: Indexes = NO_INDEXES


CREDENTIALS: Table[CredentialRecord] = Table(
    Layout("credential", CredentialRecord),
    place=19,
    key=("instance_key",),
    watches=lambda row: (watch_credential(row.instance_key),),
)
CREDENTIALS_BY_ACCESSOR = CREDENTIALS.index("accessor_id", "instance_key", where="accessor_id")
CREDENTIALS_BY_DIGEST = CREDENTIALS.index("digest", "instance_key")
watch_credential: Watch = Watch("credential", CREDENTIALS)


def read_credential(state: State, key: str) -> Read[CredentialRecord | None]:
    return state.read(state[CREDENTIALS].get((key,)), watch_credential(key))


# Changes


def mint_credential(
    stamp: Stamp, instance_key: str, digest: bytes, accessor_id: str = "", login: Login | None = None
) -> Command:
    """Binds a secret (SHA-256 digest, 32 bytes) to a registered instance.

    Ends any earlier credential and revokes its leaves. Fails with NotFound if the instance is not registered.
    """
    command = new_command(stamp)
    command.mint_credential.CopyFrom(
        command_pb2.MintCredential(
            instance_key=instance_key, digest=digest, accessor_id=accessor_id, login=login_to_pb(login)
        )
    )
    return command


def hand_over_credential(
    stamp: Stamp, instance_key: str, digest: bytes, accessor_id: str, login: Login | None = None
) -> Command:
    """Ties the instance's credential to another token. Its secret and its leaves stay valid.

    Fails with NotFound unless `digest` is the credential's.
    """
    command = new_command(stamp)
    command.hand_over_credential.CopyFrom(
        mint_credential(stamp, instance_key, digest, accessor_id, login).mint_credential
    )
    return command


def revoke_credential(stamp: Stamp, instance_key: str) -> Command:
    """Withdraws an instance's credential and revokes its leaves; the instance stays registered."""
    command = new_command(stamp)
    command.revoke_credential.CopyFrom(command_pb2.RevokeCredential(instance_key=instance_key))
    return command


def record_leaf(
    stamp: Stamp, instance_key: str, digest: bytes, serial: int, not_after_ms: int, *, roots_epoch: int = 0
) -> Command:
    """Records a certificate before it is handed out.

    Fails with CredentialRefused unless `digest` is still the instance's. Fails with Conflict if `roots_epoch`
    is given and the roots have changed since.
    """
    command = new_command(stamp)
    command.record_leaf.CopyFrom(
        command_pb2.RecordLeaf(
            instance_key=instance_key,
            digest=digest,
            serial=serial_bytes(serial),
            not_after_ms=not_after_ms,
            roots_epoch=roots_epoch,
        )
    )
    return command


@handles("mint_credential")
def _apply_mint_credential(draft: Draft, command: command_pb2.MintCredential) -> str:
    refuse_unless(len(command.digest) == DIGEST_BYTES, f"digest: must have {DIGEST_BYTES} bytes (SHA-256)")
    _require_registered(draft, command.instance_key)
    delete_credential(draft, command.instance_key)
    draft.put(
        CREDENTIALS,
        CredentialRecord(
            command.instance_key, command.digest, draft.now_ms, command.accessor_id, login_from_pb(command)
        ),
    )
    return ""


@handles("hand_over_credential")
def _apply_hand_over_credential(draft: Draft, command: command_pb2.MintCredential) -> str:
    row = draft.state[CREDENTIALS].get((command.instance_key,))
    if not row or row.digest != command.digest:
        raise NotFound(f"instance {command.instance_key[:128]!r} does not have this credential")
    draft.put(CREDENTIALS, replace(row, accessor_id=command.accessor_id, login=login_from_pb(command)))
    return ""


def _require_registered(draft: Draft, key: str) -> None:
    if not get_instance(draft.state, key):
        raise NotFound(f"instance {key[:128]!r} is not registered")


@handles("revoke_credential")
def _apply_revoke_credential(draft: Draft, command: command_pb2.RevokeCredential) -> str:
    if (command.instance_key,) not in draft.state[CREDENTIALS]:
        raise NotFound(f"instance {command.instance_key[:128]!r} has no credential")
    delete_credential(draft, command.instance_key)
    return ""


@handles("record_leaf")
def _apply_record_leaf(draft: Draft, command: command_pb2.RecordLeaf) -> str:
    """Records a signed leaf certificate, unless the credential or the CA roots changed during signing."""
    credential = draft.state[CREDENTIALS].get((command.instance_key,))
    if not credential or credential.digest != command.digest:
        raise CredentialRefused(
            f"the credential of instance {command.instance_key[:128]!r} was revoked or replaced"
        )
    put_leaf(draft, command.instance_key, command)
    return ""


def delete_credential(draft: Draft, key: str) -> None:
    draft.delete_key(CREDENTIALS, key)
    revoke_leaves(draft, key)


@on_put(SERVICES)
def _revoke_on_identity_change(draft: Draft, old: Service | None, row: Service) -> None:
    if old and (old.name, old.kind, old.connects_to) != (row.name, row.kind, row.connects_to):
        delete_credential(draft, row.instance_key)


@on_delete(SERVICES)
def _revoke_with_service(draft: Draft, row: Service) -> None:
    delete_credential(draft, row.instance_key)
