"""The operator's steps with an external CA: request a certificate, install its chain, and drop the chain.

The mesh never trusts the external certificates. It rotates to a self-signed root that has the subject and the
key of the signed certificate (its "twin"), so that leaves verify under both.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from ca.authority import key_identifier, signing_request, twin_root
from ca.bundle import comparable_subject, describe_root, read_der
from ca.errors import ChainRefused
from ca.external_chain import build_chain, chain_end, check_chain
from ca.rotation import root_ttl_ms_min
from ca.sealing import NONCE_BYTES, Keyring
from weft.kernel.timestamps import rfc3339

from ..catalog.state import State
from ..catalog.tables.authority import Authority, read_authority, set_pending_key, switch_root
from ..catalog.tables.peer_trust import PEER_TRUST
from ..catalog.tables.roots import ROOTS, active_root
from ..errors import Conflict, RetryLater
from ..replica.port import Log
from ..replica.writer import Entropy, Writer
from .rotation import Rotation, cluster_of
from .serial import new_serial

ATTEMPTS = 4  # the leader may re-encrypt three keys, and each can make a step's compare-and-set fail
# Each installation adds a root to every bundle until the rotation ends. This stays far below the bundles'
# limit, so that there is always room to go back.
TRUSTED_ROOTS_MAX = 8


class ExternalCa:
    """Puts the mesh's CA under an external CA, or takes it out again.

    Every method raises KeyUnusable, NotReady, and what Log.propose raises.
    """

    def __init__(
        self, log: Log, writer: Writer, rotation: Rotation, keyring: Keyring, entropy: Entropy
    ) -> None:
        self._log = log
        self._writer = writer
        self._rotation = rotation
        self._keyring = keyring
        self._entropy = entropy

    async def request(self, *, new_key: bool) -> x509.CertificateSigningRequest:
        """Returns a signing request for the pending key, the CA key that awaits an external certificate.

        Creates that key if there is none, or with `new_key`.
        """
        return await self._on_current_state(partial(self._request, new_key))

    async def install(self, offered: Sequence[x509.Certificate]) -> bool:
        """Rotates the CA to the key that `offered` certifies. Returns False if that chain is active already.

        Raises ChainRefused, and Conflict if a rotation must end first.
        """
        return await self._on_current_state(partial(self._install, offered))

    async def remove(self) -> bool:
        """Switches to a new self-signed root. Returns False if there is no active or lapsed chain."""
        return await self._on_current_state(self._remove)

    async def _on_current_state[T](self, step: Callable[[State, Authority], Awaitable[T]]) -> T:
        left = ATTEMPTS
        while True:
            await self._log.read_index()
            state = self._log.view()
            row = read_authority(state).rows
            if row.key is None:
                raise RetryLater("the CA has no root yet; wait until a leader has created one")
            try:
                return await step(state, row)
            except Conflict:
                left -= 1
                if not left or read_authority(self._log.view()).rows == row:
                    raise

    async def _request(self, new_key: bool, state: State, row: Authority) -> x509.CertificateSigningRequest:
        cluster = cluster_of(state)
        if row.pending_key and not new_key:
            return signing_request(cluster.trust_domain, self._keyring.open(row.pending_key, cluster.id))
        key = ec.generate_private_key(ec.SECP256R1())
        key_id = key_identifier(key.public_key()).hex()
        sealed = self._keyring.seal(key, cluster.id, key_id, self._entropy(NONCE_BYTES))
        await self._writer.propose(lambda stamp: set_pending_key(stamp, sealed, row.indexes.modify))
        return signing_request(cluster.trust_domain, key)

    async def _install(self, offered: Sequence[x509.Certificate], state: State, row: Authority) -> bool:
        cluster = cluster_of(state)
        active = active_root(state)
        now = self._now()
        installed = active.external_chain_der if active else ()
        # A PKI team may also renew by signing the old request again.
        candidates = (row.pending_key, row.key if installed else None)
        keys = [self._keyring.open(candidate, cluster.id) for candidate in candidates if candidate]
        chain = build_chain(offered, [private_key.public_key() for private_key in keys], now)
        chain_der = tuple(certificate.public_bytes(Encoding.DER) for certificate in chain)
        if chain_der == installed[: len(chain_der)]:
            return False
        life_min = timedelta(milliseconds=root_ttl_ms_min(row.settings.leaf_ttl_ms))
        check_chain(chain, cluster.trust_domain, now, life_min)
        key = next(private_key for private_key in keys if private_key.public_key() == chain[0].public_key())
        serial = new_serial(self._entropy)
        twin = twin_root(cluster.trust_domain, chain[0], key, serial, now, chain_end(chain))
        _check_fits_bundles(state, row, twin)
        root, sealed = self._rotation.successor(state, key, twin, now)
        await self._writer.propose(
            partial(
                switch_root,
                root=replace(root, external_chain_der=chain_der),
                key=sealed,
                expected_index=row.indexes.modify,
                uses_pending_key=row.pending_key is not None and key is keys[0],
                by_operator=True,
            )
        )
        return True

    async def _remove(self, state: State, row: Authority) -> bool:
        if not row.chain_ends_ms:
            return False
        root, key = self._rotation.self_signed_successor(state, self._now())
        await self._writer.propose(
            lambda stamp: switch_root(stamp, root, key, row.indexes.modify, by_operator=True)
        )
        return True

    def _now(self) -> datetime:
        return datetime.fromtimestamp(self._writer.now_ms() / 1000, UTC)


def _check_fits_bundles(state: State, row: Authority, ours: x509.Certificate) -> None:
    if len(state[ROOTS]) >= TRUSTED_ROOTS_MAX:
        raise Conflict(
            f"the mesh already trusts {len(state[ROOTS])} roots; install the chain after the old ones "
            f"retire at {rfc3339(row.retire_at_ms // 1000)}"
        )
    # Sidecars notice a new signing key by its identifier, and the Raft log names encrypted keys by it.
    key_id = describe_root(ours.public_bytes(Encoding.DER)).signing_key_id
    for root in state[ROOTS].values():
        if root.signing_key_id == key_id and read_der(root.certificate_der).public_key() != ours.public_key():
            raise ChainRefused(
                "the signed certificate has the subject key identifier of an earlier key; "
                "have it issued with subjectKeyIdentifier=hash"
            )
    for trust in state[PEER_TRUST].values():
        if comparable_subject(ours) in (
            comparable_subject(read_der(root_der)) for root_der in trust.decode().roots_der
        ):
            raise ChainRefused(
                f'the CA of the peer {trust.peer} also has the subject "{ours.subject.rfc4514_string()}", '
                "so it would refuse ours; have the certificate issued with a subject of its own"
            )
