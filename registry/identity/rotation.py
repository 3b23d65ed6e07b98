"""Runs the steps of a CA rotation on the leader. ca/rotation.py defines the steps.

The leader reads the state, and proposes the next step as a compare-and-set. It creates keys and certificates
outside `apply`. A deposed leader loses the compare-and-set, so its keys are never used.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import structlog
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from ca.authority import cross_sign, new_root, redate_root_cert
from ca.bundle import describe_root, read_der
from ca.provider import KeyProvider
from ca.rotation import Phase, Step, due_ms, next_step
from ca.sealing import NONCE_BYTES, SealedKey
from weft.kernel.errors import WeftError, invariant
from weft.pb.catalog.v1.command_pb2 import Command

from ..audit.event import Event, Outcome
from ..audit.log import Audit, NullAudit
from ..catalog.command import Stamp
from ..catalog.state import Cluster, State
from ..catalog.tables.authority import (
    WATCH_AUTHORITY,
    Authority,
    activate_root,
    configure_ca,
    peers_blocking_rotation,
    read_authority,
    redate_root,
    reseal_key,
    retire_roots,
    rotation_state,
    switch_root,
)
from ..catalog.tables.roots import ROOTS, CaRoot, active_root
from ..errors import Conflict
from ..replica.port import Log
from ..replica.writer import Entropy, Writer
from .certificate_keys import CertificateKeys
from .errors import KeyMismatch
from .serial import new_serial
from .signing_key import SigningKey

# The polling interval, within which a new leader resumes a rotation; rotations last hours.
POLL_INTERVAL_S = 1.0
MS = timedelta(milliseconds=1)
_Build = Callable[[Stamp], Command]

log = structlog.get_logger(__name__)


class Rotation:
    """Creates and rotates the CA's root. `adopted` supplies an old root's key that is not in the log."""

    def __init__(
        self,
        replica: Log,
        writer: Writer,
        signing: SigningKey,
        entropy: Entropy,
        adopted: KeyProvider | None = None,
        audit: Audit | None = None,
    ) -> None:
        self._log = replica
        self._writer = writer
        self._signing = signing
        self._entropy = entropy
        self._adopted = adopted
        self._audit = audit or NullAudit()

    async def ensure_root(self, leaf_ttl: timedelta | None) -> None:
        """At the leader's start: sets the leaf TTL, creates a root if needed, and opens the root's key.

        Raises KeyUnusable, KeyMismatch, IssueRefused, and what Log.propose raises.
        """
        await self._set_leaf_ttl(leaf_ttl)
        while read_authority(self._log.view()).rows.phase is Phase.EMPTY:
            await self.step()
        self._signing.decrypt(self._log.view())

    async def _set_leaf_ttl(self, leaf_ttl: timedelta | None) -> None:
        row = read_authority(self._log.view()).rows
        if leaf_ttl is None or leaf_ttl // MS == row.settings.leaf_ttl_ms:
            return
        settings = row.settings.with_leaf_ttl(leaf_ttl // MS)
        await self._writer.propose(lambda stamp: configure_ca(stamp, settings))

    async def run(self) -> None:
        while True:
            try:
                if self._log.status().is_leader:
                    await self._run_due_steps()
                await self._wait_for_next_step()
            except WeftError as error:
                log.warning("CA rotation step failed", error=str(error))
                await asyncio.sleep(POLL_INTERVAL_S)

    async def _run_due_steps(self) -> None:
        while await self.step():
            pass

    async def _wait_for_next_step(self) -> None:
        state = self._log.view()
        position = rotation_state(state)
        left_s = (due_ms(position) - self._writer.now_ms()) / 1000
        wait_s = min(left_s, POLL_INTERVAL_S) if left_s > 0 else POLL_INTERVAL_S
        await self._log.wait((WATCH_AUTHORITY,), state.index, wait_s)

    async def step(self) -> bool:
        """Takes the next step of a CA rotation, if one is due. Returns True if the CA's state changed, even
        through a competing write. Raises as `ensure_root` does."""
        await self._log.read_index()
        state = self._log.view()
        row = read_authority(state).rows
        now_ms = self._writer.now_ms()
        if await self._reissue_future_root(state, row, now_ms):
            return True
        step = next_step(rotation_state(state), now_ms, self._writer.settled_time_ms())
        if step is None:
            await CertificateKeys(self._signing.keyring, self._entropy).reseal(self._writer)
            return await self._reseal(state, row)
        build = self._build_command(step, state, row, datetime.fromtimestamp(now_ms / 1000, UTC))
        try:
            done = await self._writer.propose(build)
        except Conflict:
            return True  # another write came first, so read the state again
        root = _active_id(self._log.view())
        log.info("CA rotation step completed", step=step.value, root=root)
        detail = {"step": step.value}
        if step is Step.FALL_BACK:
            log.error(
                "the CA's external chain was not renewed; a self-signed root now signs",
                remedy="weft ca csr, then weft ca install-chain",
            )
        elif cut_off := ", ".join(peers_blocking_rotation(state)):
            detail["peers_cut_off"] = cut_off
            log.error("peered clusters lack the new CA root; calls fail until they reconnect", peers=cut_off)
        self._audit.record(Event("CA step", Outcome.DONE, root, index=done.index, detail=detail))
        return True

    def _build_command(self, step: Step, state: State, row: Authority, now: datetime) -> _Build:
        expected = row.indexes.modify
        match step:
            case Step.INSTALL:
                return self._install_root(state, row, now)
            case Step.REQUEST:
                return lambda stamp: configure_ca(stamp, row.settings, rotate=True, expected_index=expected)
            case Step.SWITCH | Step.FALL_BACK:
                return self._switch_root(state, row, now)
            case Step.RETIRE:
                return lambda stamp: retire_roots(stamp, expected)

    def _install_root(self, state: State, row: Authority, now: datetime) -> _Build:
        root = active_root(state)
        if root is not None:
            return self._import_legacy_key(state, row, root)
        key = ec.generate_private_key(ec.SECP256R1())
        return self._activate_root(state, row, key, self._new_root(state, row, key, now))

    def _import_legacy_key(self, state: State, row: Authority, root: CaRoot) -> _Build:
        if self._adopted is None:
            raise KeyMismatch("the CA root's private key is missing: restore keys/ca.key from a backup")
        key = self._adopted.key()
        certificate = read_der(root.certificate_der)
        if certificate.public_key() != key.public_key():
            raise KeyMismatch(
                "the CA key does not match the CA root in the catalog: restore both from one backup"
            )
        return self._activate_root(state, row, key, certificate)

    def _switch_root(self, state: State, row: Authority, now: datetime) -> _Build:
        root, key = self.self_signed_successor(state, now)
        # `activate_root` serves until the operator turns to an external CA.
        command = switch_root if row.pending_key or row.chain_ends_ms else activate_root
        return lambda stamp: command(stamp, root, key, row.indexes.modify)

    def self_signed_successor(self, state: State, now: datetime) -> tuple[CaRoot, SealedKey]:
        """Creates a new key and a self-signed root, and returns the root's row and the encrypted key."""
        key = ec.generate_private_key(ec.SECP256R1())
        return self.successor(state, key, self._new_root(state, read_authority(state).rows, key, now), now)

    def successor(
        self, state: State, key: ec.EllipticCurvePrivateKey, root: x509.Certificate, now: datetime
    ) -> tuple[CaRoot, SealedKey]:
        """Returns the row of the next root, cross-signed by an older root if needed, and its encrypted key.

        Raises KeyUnusable, KeyMismatch, IssueRefused.
        """
        crossed: tuple[x509.Certificate, ...] = ()
        if signer := self._cross_signer(state, now):
            old, old_key = signer
            # An external CA may certify the same key and name again. That needs no cross-signature.
            if _as_issuer(old) != _as_issuer(root):
                crossed = (cross_sign(root, old, old_key, new_serial(self._entropy), now),)
        return self._describe(state, key, root, crossed)

    def _cross_signer(
        self, state: State, now: datetime
    ) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey] | None:
        """Returns the root that should cross-sign the next one, and its key: the oldest valid one with a key.

        Every trust bundle since that root's start holds it. Returns None if no root whose key we have is
        valid now. None of their leaves can be in use then.
        """
        keys = [self._signing.decrypt(state)]
        if oldest := read_authority(state).rows.oldest_key:
            keys.append(self._signing.keyring.open(oldest, cluster_of(state).id))
        for row in sorted(state[ROOTS].values(), key=lambda row: row.indexes.create):
            root = read_der(row.certificate_der)
            key = next((candidate for candidate in keys if candidate.public_key() == root.public_key()), None)
            if key and root.not_valid_before_utc <= now < root.not_valid_after_utc:
                return root, key
        return None

    def _new_root(
        self, state: State, row: Authority, key: ec.EllipticCurvePrivateKey, now: datetime
    ) -> x509.Certificate:
        domain = state.cluster.trust_domain if state.cluster else ""
        ttl = timedelta(milliseconds=row.settings.root_ttl_ms)
        return new_root(domain, key, new_serial(self._entropy), now, ttl)

    def _activate_root(
        self, state: State, row: Authority, key: ec.EllipticCurvePrivateKey, root: x509.Certificate
    ) -> _Build:
        described, sealed = self._describe(state, key, root, ())
        return lambda stamp: activate_root(stamp, described, sealed, row.indexes.modify)

    def _describe(
        self,
        state: State,
        key: ec.EllipticCurvePrivateKey,
        root: x509.Certificate,
        crossed: tuple[x509.Certificate, ...],
    ) -> tuple[CaRoot, SealedKey]:
        cluster = cluster_of(state)
        described = root_row(cluster.trust_domain, root, crossed)
        key_id = described.signing_key_id.replace(":", "")
        return described, self._signing.keyring.seal(key, cluster.id, key_id, self._entropy(NONCE_BYTES))

    async def _reissue_future_root(self, state: State, row: Authority, now_ms: int) -> bool:
        """Reissues a root that a fast clock has dated in the future. Returns whether the state changed."""
        root = active_root(state)
        if not (root and row.key and now_ms < root.not_before_ms):
            return False
        now = datetime.fromtimestamp(now_ms / 1000, UTC)
        key = self._signing.decrypt(state)
        redated = redate_root_cert(read_der(root.certificate_der), key, new_serial(self._entropy), now)
        described = root_row(root.trust_domain, redated, tuple(map(read_der, root.intermediates_der)))
        described = replace(described, external_chain_der=root.external_chain_der)
        try:
            done = await self._writer.propose(lambda stamp: redate_root(stamp, described, row.indexes.modify))
        except Conflict:
            return True
        log.warning("reissued the CA root, whose start date was in the future", root=described.id)
        detail = {"step": "redate"}
        self._audit.record(Event("CA step", Outcome.DONE, described.id, index=done.index, detail=detail))
        return True

    async def _reseal(self, state: State, row: Authority) -> bool:
        """Re-encrypts one CA key if the operator key was rotated. Returns whether the state changed."""
        keyring = self._signing.keyring
        cluster = state.cluster
        stale = next(
            (sealed_key for sealed_key in row.sealed_keys if not keyring.is_current(sealed_key)), None
        )
        if stale is None or cluster is None:
            return False
        key = keyring.open(stale, cluster.id)
        sealed = keyring.seal(key, cluster.id, stale.key_id, self._entropy(NONCE_BYTES))
        try:
            await self._writer.propose(lambda stamp: reseal_key(stamp, sealed, row.indexes.modify))
        except Conflict:
            return True
        log.info("CA key re-encrypted", sealed_by=sealed.sealed_by)
        return True


def root_row(trust_domain: str, root: x509.Certificate, crossed: tuple[x509.Certificate, ...]) -> CaRoot:
    """Builds a CA root's catalog record.

    `crossed` are cross-signed certificates, which go into the chain of each leaf that this root issues.
    """
    der = root.public_bytes(Encoding.DER)
    info = describe_root(der)
    return CaRoot(
        id=info.id,
        name=info.name,
        trust_domain=trust_domain,
        certificate_der=der,
        serial_number=str(info.serial),
        signing_key_id=info.signing_key_id,
        not_before_ms=int(info.not_before.timestamp() * 1000),
        not_after_ms=int(info.not_after.timestamp() * 1000),
        intermediates_der=tuple(certificate.public_bytes(Encoding.DER) for certificate in crossed),
    )


def cluster_of(state: State) -> Cluster:
    invariant(state.cluster is not None, "the cluster must be initialised before its CA")
    assert state.cluster is not None  # for the type checker
    return state.cluster


def _as_issuer(root: x509.Certificate) -> tuple[object, ...]:
    """Returns the subject, key identifier and public key, which together tie a leaf to this issuer."""
    key_id = root.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    return root.subject, key_id, root.public_key()


def _active_id(state: State) -> str:
    root = active_root(state)
    return root.id if root else ""
