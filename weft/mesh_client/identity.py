"""A proxy's X.509-SVID and its renewal. The key is made here, and the registry never sees it."""

import asyncio
import math
import random
import ssl
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

import structlog
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from weft.pb.mesh.v1 import mesh_pb2

from ..identity.spiffe import SpiffeId
from ..identity.svid import UntrustedPeer, issued_unix_s, spiffe_id
from ..kernel.clock import Clock
from ..kernel.timestamps import rfc3339
from .errors import RegistryUnreachable
from .renewal import (
    attempt_timeout_s,
    is_valid_at,
    renewal_after_rotation,
    renewal_at,
    renewal_backoff_s,
    renewal_for_peers,
)
from .schedule import RenewalTimer

log = structlog.get_logger(__name__)


class Counters(Protocol):
    certificate_renewals: int
    certificate_failures: int


class AgeLimit(Protocol):
    """A peer cluster's limit on the age of our leaf certificates, `leaf_age_max_s`. 0 means no limit."""

    @property
    def leaf_age_max_s(self) -> int: ...


@dataclass(frozen=True, slots=True)
class Svid:
    """One certificate with its key. Times are seconds since the Unix epoch."""

    key_pem: bytes = field(repr=False)
    chain_der: tuple[bytes, ...] = field(repr=False)  # leaf first, without the root
    identity: SpiffeId
    not_after: float
    renew_at: float
    signer: bytes = b""  # subject key identifier of the root or intermediate that signed it
    issued_at: float = 0.0
    not_before: float = 0.0
    serial: int = 0

    def is_valid_at(self, now: float) -> bool:
        return is_valid_at(self.not_before, self.not_after, now)

    @property
    def chain_pem(self) -> bytes:
        return "".join(ssl.DER_cert_to_PEM_cert(der) for der in self.chain_der).encode()


Sign = Callable[[bytes], Awaitable[mesh_pb2.SignCertificateResponse]]


class Identity:
    """Obtains and renews certificates. `sign` sends a DER CSR; `next_server` switches to another server."""

    def __init__(
        self,
        sign: Sign,
        clock: Clock,
        rng: random.Random,
        counters: Counters,
        next_server: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._sign = sign
        self._next_server = next_server
        self._clock = clock
        self._rng = rng
        self._counters = counters
        self._timer = RenewalTimer(clock)
        self._scheduled_rotation: bytes = b""
        self._scheduled_age_limit: tuple[Svid, int] | None = None

    def on_peer_age_limits(self, svid: Svid, peers: Mapping[str, AgeLimit]) -> None:
        """Schedules a renewal well before `svid` becomes too old for any peer cluster. Peers limit the age of
        our certificates as we limit the age of theirs."""
        age_max_s = min((peer.leaf_age_max_s for peer in peers.values() if peer.leaf_age_max_s), default=0)
        if not age_max_s or self._scheduled_age_limit == (svid, age_max_s):
            return
        self._scheduled_age_limit = svid, age_max_s
        due = renewal_for_peers(self._clock.wall(), svid.issued_at, age_max_s, self._rng.random())
        self._timer.schedule_by(due)

    def on_signing_root(self, svid: Svid, signing_key_id: bytes) -> None:
        """Schedules an early renewal if `svid` is not signed by the current root, `signing_key_id`."""
        if not signing_key_id or not svid.signer or svid.signer == signing_key_id:
            return
        if self._scheduled_rotation == signing_key_id + svid.signer:
            return  # already scheduled; do not pick a new random time at each configuration change
        self._scheduled_rotation = signing_key_id + svid.signer
        soon = renewal_after_rotation(self._clock.wall(), svid.not_after, self._rng.random())
        log.info("signing root changed; renewing the certificate early", renew_at=_format_time(soon))
        self._timer.schedule_by(soon)

    def on_revocations(self, svid: Svid, revoked: Container[tuple[str, int]]) -> None:
        """Schedules an immediate renewal if `svid` is among the `revoked` certificates.

        That happens when its credential was suspended and resumed without this process noticing.
        """
        if (svid.identity.trust_domain, svid.serial) in revoked:
            self._timer.schedule_by(-math.inf)

    async def obtain(self) -> Svid:
        """A new key and its certificate. Raises RegistryUnreachable, CredentialRejected."""
        key = ec.generate_private_key(ec.SECP256R1())
        try:
            answer = await self._sign(_csr(key))
            svid = build_svid(key, answer.chain_der, self._clock.wall(), self._rng.random())
        except Exception:
            self._counters.certificate_failures += 1
            raise
        self._counters.certificate_renewals += 1
        self._timer.on_certificate(svid.not_before, svid.not_after)
        log.info("certificate obtained", spiffe_id=svid.identity.uri, not_after=_format_time(svid.not_after))
        return svid

    async def renew_forever(self, svid: Svid, take: Callable[[Svid], None]) -> None:
        """Renews for ever, and passes each new certificate to `take`. Raises CredentialRejected.

        If our clock differs from the CA's, a new certificate may not be valid here yet. The old certificate
        then stays in use while it is valid, and the new one waits for its notBefore.
        """
        waiting: list[Svid] = []
        is_settled = svid.is_valid_at(self._clock.wall())
        while True:
            self._timer.schedule_by(svid.renew_at if is_settled else -math.inf)
            await self._timer.wait()
            offered = [await self._renew_with_retries(svid.not_after), *waiting]
            now = self._clock.wall()
            best = _pick_svid([*offered, svid], now)
            is_settled = best is not svid and best.is_valid_at(now)
            waiting = [] if is_settled else [_pick_svid(offered, now)]
            if best is not svid:
                svid = best
                take(svid)

    async def on_sign_failure(self, count: int) -> None:
        """Switches servers at every second refusal. One refusal may only mean an election, but a server with
        a full disk would refuse for ever."""
        if self._next_server and count % 2 == 0:
            await self._next_server()

    async def _renew_with_retries(self, not_after: float) -> Svid:
        failures = 0
        while True:
            try:
                async with asyncio.timeout(attempt_timeout_s(self._clock.wall(), not_after)):
                    return await self.obtain()
            except TimeoutError:  # the server or the leader may have gone down without closing connections
                self._counters.certificate_failures += 1
                log.warning("certificate renewal failed; retrying", error="timed out")
                if self._next_server:
                    await self._next_server()
            except RegistryUnreachable as error:
                failures += 1
                log.warning("certificate renewal failed; retrying", error=str(error), failures=failures)
                await self.on_sign_failure(failures)
                pause_s = renewal_backoff_s(failures, self._clock.wall(), not_after, self._rng.random())
                await asyncio.sleep(pause_s)


def _pick_svid(newest_first: Sequence[Svid], now: float) -> Svid:
    """Returns the newest valid certificate, else the first to become valid, else the newest."""
    valid = (svid for svid in newest_first if svid.is_valid_at(now))
    early = [svid for svid in newest_first if now < svid.not_before]
    return next(valid, None) or min(early, key=lambda svid: svid.not_before, default=newest_first[0])


def build_svid(
    key: ec.EllipticCurvePrivateKey, chain_der: Sequence[bytes], received_at: float, jitter: float
) -> Svid:
    """Builds the Svid. Raises RegistryUnreachable if the leaf is unusable or certifies another key."""
    try:
        leaf = x509.load_der_x509_certificate(chain_der[0])
        identity = spiffe_id(leaf)
    except (IndexError, ValueError, UntrustedPeer) as error:
        raise RegistryUnreachable(f"registry returned an invalid certificate ({error})") from error
    if leaf.public_key() != key.public_key():
        raise RegistryUnreachable("registry returned a certificate for a different key")
    not_after = leaf.not_valid_after_utc.timestamp()
    return Svid(
        key_pem=key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        ),
        chain_der=tuple(chain_der),
        identity=identity,
        not_after=not_after,
        renew_at=renewal_at(received_at, not_after, jitter),
        signer=_issuer_key_id(leaf),
        issued_at=min(received_at, issued_unix_s(leaf)),
        not_before=leaf.not_valid_before_utc.timestamp(),
        serial=leaf.serial_number,
    )


def svid_of_pem(pem: bytes, now: float) -> Svid:
    """Parses `chain_pem + key_pem`. Renewal is due at `now`. Raises ValueError, RegistryUnreachable."""
    chain = [
        certificate.public_bytes(serialization.Encoding.DER)
        for certificate in x509.load_pem_x509_certificates(pem)
    ]
    key = serialization.load_pem_private_key(pem[pem.index(b"-----BEGIN PRIVATE KEY-----") :], None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ValueError("the private key is not an EC key")
    return replace(build_svid(key, chain, received_at=now, jitter=0.0), renew_at=now)


def _issuer_key_id(leaf: x509.Certificate) -> bytes:
    try:
        names = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    except x509.ExtensionNotFound, ValueError:
        return b""
    return names.key_identifier or b""


def _csr(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Returns a DER CSR for `key`. It has no names, because the credential determines the identity."""
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.DER)


def _format_time(unix_s: float) -> str:
    return rfc3339(unix_s, zone="+00:00")
