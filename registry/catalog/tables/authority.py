"""The CA's settings, key and rotation. Each step of ca/rotation.py is one compare-and-set."""

from dataclasses import dataclass, replace
from datetime import timedelta

from ca.authority import LEAF_TTL_DEFAULT, LEAF_TTL_MAX, LEAF_TTL_MIN, ROOT_TTL_DEFAULT
from ca.rotation import (
    ROOT_TTL_LEAVES_MIN,
    ROOT_TTL_MS_MAX,
    SKEW_MS,
    TRANSITIONS,
    Phase,
    RotationState,
    Step,
    due_ms,
    is_step_allowed,
    retire_at_ms,
    root_ttl_ms_min,
)
from ca.sealing import NONCE_BYTES, SealedKey
from weft.kernel.durations import format_duration
from weft.kernel.timestamps import rfc3339
from weft.pb.catalog.v1 import command_pb2, state_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...acl.secrets import SEALED_BYTES_MAX
from ...errors import Conflict
from .. import rules
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import Read, State, WatchKey
from ..table import Single
from .leaves import LEAVES_BY_EXPIRY
from .log_time import LOG_TIME
from .peer_links import peers_without_root
from .roots import (
    ROOTS,
    ROOTS_MAX,
    CaRoot,
    active_root,
    put_own_roots,
    put_roots,
    root_from_pb,
    root_to_pb,
    validate_root,
)

CSR_PER_S_DEFAULT = 200  # certificates signed per second; at 1 ms each, they use a fifth of one core
CSR_PER_S_MAX = 10_000  # no server can sign this many certificates per second


@dataclass(frozen=True, slots=True)
class CaSettings:
    """The operator's settings of the CA. `root_ttl_ms` applies to the next root."""

    leaf_ttl_ms: int = LEAF_TTL_DEFAULT // timedelta(milliseconds=1)
    root_ttl_ms: int = ROOT_TTL_DEFAULT // timedelta(milliseconds=1)
    csr_per_s_max: int = CSR_PER_S_DEFAULT  # for all clients together; 0 means no limit

    def with_leaf_ttl(self, leaf_ttl_ms: int) -> CaSettings:
        return replace(self, leaf_ttl_ms=leaf_ttl_ms)


@dataclass(frozen=True, slots=True)
class Authority:
    """The CA's state except its roots. `key` is the active root's key, or None before the first root."""

    settings: CaSettings = CaSettings()
    phase: Phase = Phase.EMPTY
    retire_at_ms: int = 0
    key: SealedKey | None = None
    pending_key: SealedKey | None = None  # an external CA has been asked to sign it
    oldest_key: SealedKey | None = None  # of the oldest trusted root, kept by `switch_root` until it retires
    chain_ends_ms: int = 0  # of the operator's external chain; it stays if the CA falls back by itself
    indexes: Indexes = NO_INDEXES

    @property
    def sealed_keys(self) -> tuple[SealedKey, ...]:
        return tuple(key for key in (self.key, self.pending_key, self.oldest_key) if key)

    def to_rotation_state(self, root: CaRoot | None) -> RotationState:
        ends_ms = root.not_after_ms if root else 0
        state = RotationState(self.phase, self.settings.leaf_ttl_ms, ends_ms, self.retire_at_ms)
        return replace(state, has_external_chain=bool(root and root.external_chain_der))


AUTHORITY: Single[Authority | None] = Single(Layout("authority", Authority), place=23, default=None)
WATCH_AUTHORITY: WatchKey = ("authority",)


def read_authority(state: State) -> Read[Authority]:
    return state.read(state[AUTHORITY] or Authority(), WATCH_AUTHORITY)


def peers_blocking_rotation(state: State) -> list[str]:
    """Returns the peers that lack our new root, and would refuse our certificates if the old one retired."""
    root = active_root(state)
    is_switched = read_authority(state).rows.phase is Phase.SWITCHED
    return peers_without_root(state, root.id) if root and is_switched else []


def rotation_state(state: State) -> RotationState:
    position = read_authority(state).rows.to_rotation_state(active_root(state))
    return replace(position, awaits_peers=bool(peers_blocking_rotation(state)))


# Commands


def configure_ca(
    stamp: Stamp, settings: CaSettings, *, rotate: bool = False, expected_index: int = 0
) -> Command:
    """Writes the CA's settings. `rotate` also requests a new root.

    Fails with Conflict if `expected_index` is stale, or if `rotate` is set during a rotation.
    """
    command = new_command(stamp)
    command.configure_ca.CopyFrom(
        command_pb2.ConfigureCa(
            settings=settings_to_pb(settings), rotate=rotate, expected_index=expected_index
        )
    )
    return command


def activate_root(stamp: Stamp, root: CaRoot, key: SealedKey, expected_index: int) -> Command:
    """Makes the root the signing root. Fails with Conflict unless this is the rotation's next step."""
    command = new_command(stamp)
    command.activate_root.CopyFrom(
        command_pb2.ActivateRoot(root=root_to_pb(root), key=sealed_to_pb(key), expected_index=expected_index)
    )
    return command


def set_pending_key(stamp: Stamp, key: SealedKey, expected_index: int) -> Command:
    """Builds the command that stores the private key of the CA's CSR, replacing any earlier one."""
    command = new_command(stamp)
    command.set_pending_key.CopyFrom(
        command_pb2.SetPendingKey(key=sealed_to_pb(key), expected_index=expected_index)
    )
    return command


def switch_root(
    stamp: Stamp,
    root: CaRoot,
    key: SealedKey,
    expected_index: int,
    *,
    uses_pending_key: bool = False,
    by_operator: bool = False,
) -> Command:
    """Builds the command that makes `root` the signing root at once.

    Fails with Conflict during a rotation that `activate_root` began, because the old key is gone that could
    cross-sign the new root for every trust bundle in use.
    """
    command = new_command(stamp)
    command.switch_root.CopyFrom(
        command_pb2.SwitchRoot(
            root=root_to_pb(root),
            key=sealed_to_pb(key),
            expected_index=expected_index,
            uses_pending_key=uses_pending_key,
            by_operator=by_operator,
        )
    )
    return command


def redate_root(stamp: Stamp, root: CaRoot, expected_index: int) -> Command:
    """Replaces the active root's certificate. Fails with Conflict if the key differs."""
    command = new_command(stamp)
    command.redate_root.CopyFrom(command_pb2.RedateRoot(root=root_to_pb(root), expected_index=expected_index))
    return command


def retire_roots(stamp: Stamp, expected_index: int) -> Command:
    """Builds the command that removes old roots from the trust bundles. It fails with Conflict if their
    retirement is not due yet, or is not the rotation's next step."""
    command = new_command(stamp)
    command.retire_roots.CopyFrom(command_pb2.RetireRoots(expected_index=expected_index))
    return command


def reseal_key(stamp: Stamp, key: SealedKey, expected_index: int) -> Command:
    """Builds the command that stores one of the CA's keys, re-encrypted.

    Fails with Conflict if the CA does not have that key.
    """
    command = new_command(stamp)
    command.reseal_key.CopyFrom(command_pb2.ResealKey(key=sealed_to_pb(key), expected_index=expected_index))
    return command


@validates("configure_ca")
def _validate_configure_ca(command: command_pb2.ConfigureCa) -> None:
    validate_ca_settings(settings_from_pb(command.settings))


@handles("configure_ca")
def _apply_configure_ca(draft: Draft, command: command_pb2.ConfigureCa) -> str:
    row = draft.state[AUTHORITY] or Authority()
    if command.expected_index:
        _check_cas_index(row, command.expected_index)
    settings = settings_from_pb(command.settings)
    phase = row.phase
    is_rotation_due = command.rotate and draft.now_ms >= row.retire_at_ms
    if is_rotation_due and (peers := peers_blocking_rotation(draft.state)):
        names = ", ".join(peers)
        until = _format_time(due_ms(rotation_state(draft.state)))
        raise Conflict(f"a rotation waits for {names} until {until}; repair or delete these peerings")
    if command.rotate and phase is not Phase.REQUESTED:
        phase = _next_phase(row, Step.REQUEST)
    changed = replace(row, settings=settings, phase=phase)
    if changed != row or not draft.state[AUTHORITY]:
        _put_authority(draft, changed)
    return ""


@handles("activate_root")
def _apply_activate_root(draft: Draft, command: command_pb2.ActivateRoot) -> str:
    """Makes the new root the signing root. This is the rotation step INSTALL (first root) or SWITCH."""
    row = draft.state[AUTHORITY] or Authority()
    _check_cas_index(row, command.expected_index)
    root = root_from_pb(command.root)
    key = sealed_from_pb(command.key)
    _validate_new_root(draft, root, key)
    if row.phase is Phase.EMPTY:
        _install_first_root(draft, row, root)
    else:
        _next_phase(row, Step.SWITCH)
        row = _switch_root(draft, row, root)
    _put_authority(draft, replace(row, phase=TRANSITIONS[row.phase].leads_to, key=key))
    return ""


@handles("set_pending_key")
def _apply_set_pending_key(draft: Draft, command: command_pb2.SetPendingKey) -> str:
    row = draft.state[AUTHORITY] or Authority()
    _check_cas_index(row, command.expected_index)
    key = sealed_from_pb(command.key)
    _validate_key(key)
    if row.phase is Phase.EMPTY:
        raise Conflict(_WAIT[row.phase])
    _put_authority(draft, replace(row, pending_key=key))
    return ""


@handles("switch_root")
def _apply_switch_root(draft: Draft, command: command_pb2.SwitchRoot) -> str:
    row = draft.state[AUTHORITY] or Authority()
    _check_cas_index(row, command.expected_index)
    root = root_from_pb(command.root)
    key = sealed_from_pb(command.key)
    _validate_new_root(draft, root, key)
    oldest_key = row.oldest_key if row.phase is Phase.SWITCHED else row.key
    if oldest_key is None:
        raise Conflict(_WAIT[row.phase].format(_format_time(row.retire_at_ms)))
    falls_back = rotation_state(draft.state).has_external_chain and not command.by_operator
    # No leaf outlives its root, so an expired root need not stay.
    last_end_ms = max(own_root.not_after_ms for own_root in _own_roots(draft, root.trust_domain))
    retire_ms = min(_switch_root(draft, row, root).retire_at_ms, last_end_ms + SKEW_MS)
    if falls_back and row.pending_key is None:
        # A late renewal may certify the key that signed so far. And a wrong clock must not void a chain.
        row = replace(row, pending_key=row.key)
    row = replace(row, phase=Phase.SWITCHED, retire_at_ms=retire_ms, key=key, oldest_key=oldest_key)
    if command.uses_pending_key:
        row = replace(row, pending_key=None)
    if command.by_operator:
        row = replace(row, chain_ends_ms=root.not_after_ms if root.external_chain_der else 0)
    _put_authority(draft, row)
    return ""


def keep_pending_key(draft: Draft, before: State) -> None:
    """Keeps the private key of the CA's open CSR when a cluster restores its own, older snapshot.

    `before` is the state before the restore. Without an open CSR, it keeps the key of an externally signed
    chain that the snapshot lacks, so that the operator can install that chain again.

    If the snapshot has a different signing key and a pending key of its own, that pending key stays, because
    it may be the one that the external CA signed.
    """
    live = before[AUTHORITY]
    saved = draft.state[AUTHORITY]
    if not (live and live.key and saved and saved.key and before.cluster == draft.state.cluster):
        return
    is_same_key = saved.key.key_id == live.key.key_id
    is_chain_lost = rotation_state(before).has_external_chain and not is_same_key
    kept = live.pending_key or (live.key if is_chain_lost else None)
    if kept and (saved.pending_key is None or is_same_key):
        _put_authority(draft, replace(saved, pending_key=kept))


def _install_first_root(draft: Draft, row: Authority, root: CaRoot) -> None:
    """Stores the first root. An older version, which kept no keys in the log, may have stored it already."""
    current = active_root(draft.state)
    if current and current.id != root.id:
        raise Conflict(f"the cluster has another root already: {current.id}")
    if not current:
        put_own_roots(draft, root.trust_domain, [root])


def _switch_root(draft: Draft, row: Authority, root: CaRoot) -> Authority:
    old = [replace(other, active=False) for other in _own_roots(draft, root.trust_domain)]
    refuse_unless(all(other.id != root.id for other in old), "Root: signs already")
    last = draft.state[LEAVES_BY_EXPIRY].last()
    times = draft.state[LOG_TIME]
    ends_ms = last[0] if last and not (times and last[0] <= times.void_until_ms) else 0
    retire = retire_at_ms(draft.now_ms, row.settings.leaf_ttl_ms, ends_ms)
    put_own_roots(draft, root.trust_domain, [*old, root])
    return replace(row, retire_at_ms=retire)


@handles("redate_root")
def _apply_redate_root(draft: Draft, command: command_pb2.RedateRoot) -> str:
    row = draft.state[AUTHORITY] or Authority()
    _check_cas_index(row, command.expected_index)
    root = root_from_pb(command.root)
    current = active_root(draft.state)
    validate_root(root)
    if not current or (root.signing_key_id, root.trust_domain) != (
        current.signing_key_id,
        current.trust_domain,
    ):
        raise Conflict("this is not the current operator key")
    refuse_unless(root.active, "Root: must be active")
    others = [own_root for own_root in _own_roots(draft, root.trust_domain) if not own_root.active]
    put_own_roots(draft, root.trust_domain, [*others, root])
    _put_authority(draft, row)
    return ""


def cap_retirement_time(draft: Draft) -> None:
    """Caps the old root's retirement time, as if the CA had switched to the new root just now."""
    row = draft.state[AUTHORITY] or Authority()
    latest_ms = retire_at_ms(draft.now_ms, row.settings.leaf_ttl_ms, 0)
    if row.retire_at_ms > latest_ms:
        _put_authority(draft, replace(row, retire_at_ms=latest_ms))


@handles("retire_roots")
def _apply_retire_roots(draft: Draft, command: command_pb2.RetireRoots) -> str:
    """Removes the old roots and their cross-signed certificate. This is the rotation step RETIRE."""
    row = draft.state[AUTHORITY] or Authority()
    _check_cas_index(row, command.expected_index)
    phase = _next_phase(row, Step.RETIRE)
    if draft.now_ms < row.retire_at_ms:
        raise Conflict(f"the old root's last leaf may be in use until {_format_time(row.retire_at_ms)}")
    domain = draft.state.cluster.trust_domain if draft.state.cluster else ""
    active = [replace(root, intermediates_der=()) for root in _own_roots(draft, domain) if root.active]
    put_own_roots(draft, domain, active)
    _put_authority(draft, replace(row, phase=phase, retire_at_ms=0, oldest_key=None))
    return ""


@handles("reseal_key")
def _apply_reseal_key(draft: Draft, command: command_pb2.ResealKey) -> str:
    row = draft.state[AUTHORITY] or Authority()
    _check_cas_index(row, command.expected_index)
    key = sealed_from_pb(command.key)
    _validate_key(key)
    if all(sealed.key_id != key.key_id for sealed in row.sealed_keys):
        raise Conflict("this is not the current operator key")
    active, pending, oldest = (
        key if sealed and sealed.key_id == key.key_id else sealed
        for sealed in (row.key, row.pending_key, row.oldest_key)
    )
    _put_authority(draft, replace(row, key=active, pending_key=pending, oldest_key=oldest))
    return ""


@handles("set_roots")
def _apply_set_roots(draft: Draft, command: command_pb2.SetRoots) -> str:
    if draft.state[AUTHORITY]:
        raise Conflict("the roots belong to the CA's rotation; ask for a new one instead")
    if command.expected_epoch != draft.state.roots_epoch:
        raise Conflict(f"the roots are at epoch {draft.state.roots_epoch}, not {command.expected_epoch}")
    rows = [root_from_pb(row) for row in command.roots]
    refuse_unless(0 < len(rows) <= ROOTS_MAX, f"Roots: give 1 to {ROOTS_MAX}")
    for row in rows:
        validate_root(row)
    refuse_unless(len({row.id for row in rows}) == len(rows), "Roots: two have the same ID")
    refuse_unless(sum(row.active for row in rows) == 1, "Roots: exactly one must be active")
    put_roots(draft, rows)
    return str(draft.state.roots_epoch)


def _put_authority(draft: Draft, row: Authority) -> None:
    draft.put_single(AUTHORITY, draft.with_log_indexes(row, draft.state[AUTHORITY]))
    draft.touched.add(WATCH_AUTHORITY)


def _own_roots(draft: Draft, trust_domain: str) -> list[CaRoot]:
    return [row for row in draft.state[ROOTS].values() if row.trust_domain == trust_domain]


def _check_cas_index(row: Authority, expected: int) -> None:
    if row.indexes.modify != expected:
        raise Conflict(f"the CA changed at index {row.indexes.modify}, after {expected}; read it again")


def _next_phase(row: Authority, step: Step) -> Phase:
    """Returns the root rotation's phase after `step`. Raises Conflict if `step` is out of order."""
    if is_step_allowed(row.phase, step):
        return TRANSITIONS[row.phase].leads_to
    reason = _WAIT.get(row.phase, "").format(_format_time(row.retire_at_ms))
    raise Conflict(reason or f"{step.value}: not the next step")


_WAIT = {
    Phase.EMPTY: "the CA has no root yet; wait until a leader has made one",
    Phase.SWITCHED: "a rotation is under way: the old root goes at {}; ask again after it",
}


def _format_time(unix_ms: int) -> str:
    return rfc3339(unix_ms // 1000)


# Validation


def validate_ca_settings(row: CaSettings) -> None:
    """Raises InvalidCommand for a setting out of range, naming it as `connect/ca/configuration` does."""
    low, high = LEAF_TTL_MIN.total_seconds(), LEAF_TTL_MAX.total_seconds()
    refuse_unless(
        low * 1000 <= row.leaf_ttl_ms <= high * 1000,
        f"LeafCertTTL {_format_ms(row.leaf_ttl_ms)}: use {format_duration(low)} to {format_duration(high)}",
    )
    shortest = root_ttl_ms_min(row.leaf_ttl_ms)
    refuse_unless(
        shortest <= row.root_ttl_ms <= ROOT_TTL_MS_MAX,
        f"RootCertTTL {_format_ms(row.root_ttl_ms)}: use {_format_ms(shortest)} to "
        f"{_format_ms(ROOT_TTL_MS_MAX)}; it must be {ROOT_TTL_LEAVES_MIN} times LeafCertTTL or more",
    )
    refuse_unless(
        0 <= row.csr_per_s_max <= CSR_PER_S_MAX,
        f"CSRMaxPerSecond {row.csr_per_s_max}: use 0 (no limit) to {CSR_PER_S_MAX}",
    )


def _format_ms(value: int) -> str:
    return format_duration(value / 1000)


def _validate_new_root(draft: Draft, root: CaRoot, key: SealedKey) -> None:
    validate_root(root)
    _validate_key(key)
    refuse_unless(root.signing_key_id.replace(":", "") == key.key_id, "Key: is not the key of the root")
    domain = draft.state.cluster.trust_domain if draft.state.cluster else ""
    refuse_unless(root.active, "Root: must be active")
    refuse_unless(root.trust_domain == domain, "TrustDomain: is not this cluster's")


def _validate_key(row: SealedKey) -> None:
    rules.check_label("Key ID", row.key_id)
    rules.check_label("Sealed by", row.sealed_by)
    refuse_unless(len(row.nonce) == NONCE_BYTES, f"Nonce: must have {NONCE_BYTES} bytes")
    refuse_unless(
        0 < len(row.ciphertext) <= SEALED_BYTES_MAX, f"Ciphertext: must have 1 to {SEALED_BYTES_MAX} bytes"
    )


# Protobuf


def settings_to_pb(row: CaSettings) -> state_pb2.CaSettings:
    return state_pb2.CaSettings(
        leaf_ttl_ms=row.leaf_ttl_ms, root_ttl_ms=row.root_ttl_ms, csr_per_s_max=row.csr_per_s_max
    )


def settings_from_pb(row: state_pb2.CaSettings) -> CaSettings:
    return CaSettings(row.leaf_ttl_ms, row.root_ttl_ms, row.csr_per_s_max)


def sealed_to_pb(row: SealedKey) -> state_pb2.SealedKey:
    return state_pb2.SealedKey(
        key_id=row.key_id, sealed_by=row.sealed_by, nonce=row.nonce, ciphertext=row.ciphertext
    )


def sealed_from_pb(row: state_pb2.SealedKey) -> SealedKey:
    return SealedKey(row.key_id, row.sealed_by, row.nonce, row.ciphertext)
