"""Leaf certificates that the CA has issued. They are recorded so that they can be revoked."""

from dataclasses import dataclass

from weft.pb.catalog.v1 import command_pb2, enrolment_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import Conflict
from .. import rules
from ..columns import SERIAL, Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft, on_delete
from ..rules import refuse_unless
from ..state import State
from ..table import Expiry, Table
from .log_time import settled_ms
from .revocations import REVOCATIONS, Revocation
from .services import SERVICES, SERVICES_BY_NAME, Service

LEAVES_PER_INSTANCE_MAX = 4096
"""The most unexpired certificates per instance. Revoking an instance sends all its serials to every peer. At
a TTL of 72 h the limit allows one renewal a minute. A sidecar renews about once a day."""

SERIAL_BYTES_MAX = 20  # RFC 5280, 4.1.2.2


@dataclass(frozen=True, slots=True)
class LeafRecord:
    serial: int
    instance_key: str
    not_after_ms: int
    index: int = 0


LEAVES = Table(
    Layout("leaf", LeafRecord, converted={"serial": SERIAL}), place=20, key=("instance_key", "serial")
)
LEAVES_BY_EXPIRY = LEAVES.index("not_after_ms", "instance_key", "serial")
_EXPIRY = Expiry(LEAVES, LEAVES_BY_EXPIRY, of_certificates=True)


def service_leaf_key(service: str) -> str:
    """The LEAVES key for certificates issued to a whole service. It never equals an instance's key."""
    return f"service/{service}"


def serial_bytes(serial: int) -> bytes:
    return serial.to_bytes(max(1, (serial.bit_length() + 7) // 8), "big")


def leaves_of(state: State, key: str) -> tuple[LeafRecord, ...]:
    return tuple(state[LEAVES].prefix((key,)))


# Changes


def record_service_leaf(
    stamp: Stamp, service: str, serial: int, not_after_ms: int, roots_epoch: int
) -> Command:
    """Records a certificate issued to a whole service. Fails with Conflict if the CA roots have changed."""
    command = new_command(stamp)
    command.record_service_leaf.CopyFrom(
        command_pb2.RecordServiceLeaf(
            service=service,
            serial=serial_bytes(serial),
            not_after_ms=not_after_ms,
            roots_epoch=roots_epoch,
        )
    )
    return command


@handles("record_service_leaf")
def _apply_record_service_leaf(draft: Draft, command: command_pb2.RecordServiceLeaf) -> str:
    rules.check_name("Service", command.service)
    put_leaf(draft, service_leaf_key(command.service), command)
    return ""


def put_leaf(
    draft: Draft,
    key: str,
    command: command_pb2.RecordLeaf | command_pb2.RecordServiceLeaf | enrolment_pb2.AgentLeaf,
) -> None:
    """Records a certificate under `key`, before it is handed out. Raises Conflict, InvalidCommand."""
    if command.roots_epoch and command.roots_epoch != draft.state.roots_epoch:
        raise Conflict("the CA's roots have changed meanwhile; sign again")
    refuse_unless(
        0 < len(command.serial) <= SERIAL_BYTES_MAX, f"serial: must have 1 to {SERIAL_BYTES_MAX} bytes"
    )
    refuse_unless(command.not_after_ms > draft.now_ms, "not_after: has passed already")
    leaves = leaves_of(draft.state, key)
    is_full = len(leaves) >= LEAVES_PER_INSTANCE_MAX
    until_ms = draft.now_ms if is_full else settled_ms(draft.state, draft.now_ms)
    for leaf in leaves:
        if leaf.not_after_ms <= until_ms:
            draft.delete(LEAVES, leaf)
    refuse_unless(
        len(leaves_of(draft.state, key)) < LEAVES_PER_INSTANCE_MAX,
        f"{key!r} holds {LEAVES_PER_INSTANCE_MAX} certificates; renew less",
    )
    serial = int.from_bytes(command.serial, "big")
    draft.put(LEAVES, LeafRecord(serial, key, command.not_after_ms, draft.index))


def revoke_leaves(draft: Draft, key: str) -> None:
    for row in leaves_of(draft.state, key):
        revoke_leaf(draft, row)


def revoke_leaf(draft: Draft, row: LeafRecord) -> None:
    trust_domain = draft.state.cluster.trust_domain if draft.state.cluster else ""
    draft.delete(LEAVES, row)
    if row.not_after_ms > settled_ms(draft.state, draft.now_ms):
        draft.put(REVOCATIONS, Revocation(row.serial, trust_domain, row.not_after_ms), force=True)


@on_delete(SERVICES)
def _revoke_with_last_instance(draft: Draft, service: Service) -> None:
    if not draft.state[SERVICES_BY_NAME].has_prefix((service.name,)):
        revoke_leaves(draft, service_leaf_key(service.name))
