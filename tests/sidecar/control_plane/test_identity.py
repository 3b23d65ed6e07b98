"""The key is made here, the next certificate comes in time, contexts trust what the snapshot says."""

import asyncio
import random
import ssl
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from ca.authority import key_identifier
from sidecar.config.traffic import PeerDomain
from sidecar.control_plane.identity import tls_contexts
from sidecar.telemetry.stats import Telemetry
from tests.support.data_plane.fake_registry import FakeRegistry
from tests.support.identity.handshake import shake
from tests.support.identity.pki import Domain
from tests.support.waiting import until
from weft.identity.svid import UntrustedPeer
from weft.kernel.clock import SystemClock
from weft.mesh_client.errors import CredentialRejected, RegistryUnreachable
from weft.mesh_client.identity import Identity, Svid, build_svid
from weft.mesh_client.session import Session

NOBODY: frozenset[tuple[str, int]] = frozenset()


class Signer:
    """An Identity over a session, and the counters it keeps."""

    def __init__(self, registry: FakeRegistry, rng: random.Random | None = None) -> None:
        self.session = Session(registry.credential)
        self.telemetry = Telemetry()
        self.identity = Identity(self.session.sign, SystemClock(), rng or random.Random(1), self.telemetry)

    async def __aenter__(self) -> Signer:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.session.close()


async def obtain(registry: FakeRegistry) -> Svid:
    async with Signer(registry) as signer:
        return await signer.identity.obtain()


@pytest.mark.invariant("credentials")
async def test_each_certificate_has_new_key_and_csr_has_no_names(
    registry: FakeRegistry,
) -> None:
    one, two = await obtain(registry), await obtain(registry)
    assert one.key_pem != two.key_pem
    assert one.identity == registry.identity
    for der in registry.heard.csrs:
        request = x509.load_der_x509_csr(der)
        assert not list(request.subject) and not list(request.extensions)
        assert isinstance(request.public_key(), ec.EllipticCurvePublicKey)


async def test_repr_omits_private_key(registry: FakeRegistry) -> None:
    assert "PRIVATE" not in repr(await obtain(registry))


def test_a_certificate_for_another_key_is_refused() -> None:
    leaf = Domain().leaf()
    other = ec.generate_private_key(ec.SECP256R1())
    with pytest.raises(RegistryUnreachable, match="a different key"):
        build_svid(other, leaf.chain_der, 0.0, 0.0)
    with pytest.raises(RegistryUnreachable, match="invalid certificate"):
        build_svid(leaf.key, [], 0.0, 0.0)
    with pytest.raises(RegistryUnreachable, match="invalid certificate"):
        build_svid(leaf.key, [b"no certificate"], 0.0, 0.0)


async def test_certificate_is_renewed_when_due_and_failures_are_retried(registry: FakeRegistry) -> None:
    registry.leaf_ttl = timedelta(seconds=10)
    taken: list[Svid] = []
    async with Signer(registry) as signer:
        first = replace(await signer.identity.obtain(), renew_at=0.0)
        await registry.stop()
        keeping = asyncio.ensure_future(signer.identity.renew_forever(first, taken.append))
        try:
            await until(lambda: signer.telemetry.certificate_failures, "an attempt fails")
            await registry.start()
            await until(lambda: taken, "a certificate is renewed")
        finally:
            keeping.cancel()
            with suppress(asyncio.CancelledError):
                await keeping
    assert taken[0].key_pem != first.key_pem
    assert taken[0].renew_at < taken[0].not_after - 4  # before half of its ten seconds


async def test_renewal_backoff_is_capped_by_certificate_expiry(
    registry: FakeRegistry, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = replace(await obtain(registry), renew_at=0.0, not_after=SystemClock().wall() + 5)
    waits: list[float] = []

    async def sign(_: bytes):
        raise RegistryUnreachable("it is down") if len(waits) < 10 else CredentialRejected("enough")

    async def sleep(seconds: float) -> None:
        waits.append(seconds)

    identity = Identity(sign, _StoppedClock(first.not_after - 5), random.Random(1), Telemetry())
    with monkeypatch.context() as patch, pytest.raises(CredentialRejected):
        patch.setattr(asyncio, "sleep", sleep)
        await identity.renew_forever(first, lambda _: None)
    assert 0.5 <= max(waits) <= 1.0


class _StoppedClock(SystemClock):
    def __init__(self, unix_s: float) -> None:
        self._unix_s = unix_s

    def wall(self) -> float:
        return self._unix_s


async def test_revoked_credential_stops_certificate_renewal(registry: FakeRegistry) -> None:
    async with Signer(registry) as signer:
        svid = replace(await signer.identity.obtain(), renew_at=0.0)
        await registry.revoke()
        with pytest.raises(CredentialRejected):
            await signer.identity.renew_forever(svid, lambda _: None)


async def test_tls_contexts_authenticate_both_sides(registry: FakeRegistry) -> None:
    contexts = tls_contexts(await obtain(registry), registry.domain.bundle, NOBODY, SystemClock())
    server, client = shake(contexts.server, contexts.client)
    assert (server.version, server.alpn, server.resumed) == ("TLSv1.3", "h2", False)
    assert contexts.verify(client.chain_der) == registry.identity
    assert contexts.peer(server.chain_der).not_after_unix_s == contexts.not_after


@pytest.mark.invariant("trust-domain")
async def test_other_clusters_ca_cannot_issue_local_identities(registry: FakeRegistry) -> None:
    """With both bundles loaded TLS accepts it; the verifier does not."""
    dc2 = Domain("dc2.weft", registry.domain.now)
    forged = dc2.forged(registry.identity.uri)
    bundles = registry.domain.bundle | dc2.bundle
    svid = await obtain(registry)
    ours = tls_contexts(svid, bundles, NOBODY, SystemClock())
    theirs = tls_contexts(
        replace(svid, key_pem=forged.key_pem, chain_der=tuple(forged.chain_der)),
        bundles,
        NOBODY,
        SystemClock(),
    )
    server, _ = shake(ours.server, theirs.client)
    with pytest.raises(UntrustedPeer):
        ours.verify(server.chain_der)


@pytest.mark.invariant("revocation")
async def test_a_revoked_leaf_is_refused(registry: FakeRegistry) -> None:
    """Although it has not expired."""
    svid = await obtain(registry)
    serial = x509.load_der_x509_certificate(svid.chain_der[0]).serial_number
    revoked = frozenset({(registry.identity.trust_domain, serial)})
    contexts = tls_contexts(svid, registry.domain.bundle, revoked, SystemClock())
    with pytest.raises(UntrustedPeer, match="revoked"):
        contexts.verify(list(svid.chain_der))


@pytest.mark.invariant("trust-domain")
async def test_rebuilt_tls_contexts_do_not_trust_removed_root(registry: FakeRegistry) -> None:
    """A context cannot forget; only a new one can."""
    svid = await obtain(registry)
    before = tls_contexts(svid, registry.domain.bundle, NOBODY, SystemClock())
    shake(before.server, before.client)
    after = tls_contexts(svid, Domain(registry.domain.name).bundle, NOBODY, SystemClock())
    with pytest.raises(ssl.SSLError):
        shake(after.server, before.client)


@pytest.mark.invariant("rotation")
async def test_new_signing_root_triggers_early_renewal(registry: FakeRegistry) -> None:
    """The leaf lives 72 hours; only the news of another root can make it due now."""
    taken: list[Svid] = []
    async with Signer(registry, rng=_Now()) as signer:
        first = await signer.identity.obtain()
        keeping = asyncio.ensure_future(signer.identity.renew_forever(first, taken.append))
        try:
            signer.identity.on_signing_root(first, b"")  # a registry that does not say
            signer.identity.on_signing_root(first, first.signer)
            await asyncio.sleep(0)
            assert signer.telemetry.certificate_renewals == 1
            signer.identity.on_signing_root(first, b"another")
            signer.identity.on_signing_root(first, b"another")
            await until(lambda: taken, "a certificate is renewed")
        finally:
            keeping.cancel()
            with suppress(asyncio.CancelledError):
                await keeping
    assert len(taken) == 1
    assert first.signer == key_identifier(registry.domain.key.public_key())


class _Now(random.Random):
    """Draws the soonest moment always."""

    def random(self) -> float:
        return 0.0


async def test_new_peering_triggers_immediate_renewal_of_old_leaf_certificate(registry: FakeRegistry) -> None:
    async with Signer(registry) as signer:
        svid = await signer.identity.obtain()
        old = replace(svid, issued_at=svid.issued_at - 7200, renew_at=svid.renew_at + 7200)
        renewed: list[Svid] = []
        renewing = asyncio.create_task(signer.identity.renew_forever(old, renewed.append))
        signer.identity.on_peer_age_limits(old, {"a": PeerDomain("west", 3600), "b": PeerDomain("north")})
        await until(lambda: renewed, "a new leaf")
        renewing.cancel()
        with suppress(asyncio.CancelledError):
            await renewing


@pytest.mark.parametrize("fault", ["silent", "full"])
async def test_renewal_switches_from_failing_server_before_expiry(registry, fault) -> None:
    async def next_server() -> None:
        registry.silent = False

    async def sign(csr: bytes):
        if registry.silent and fault == "full":
            raise RegistryUnreachable("the audit log cannot be written")
        return await signer.session.sign(csr)

    taken: list[Svid] = []
    async with Signer(registry) as signer:
        identity = Identity(sign, SystemClock(), random.Random(1), Telemetry(), next_server)
        first = replace(await identity.obtain(), renew_at=0.0, not_after=SystemClock().wall() + 5)
        registry.silent = True
        keeping = asyncio.ensure_future(identity.renew_forever(first, taken.append))
        try:
            await until(lambda: taken, "the next server renews the certificate")
        finally:
            keeping.cancel()
            with suppress(asyncio.CancelledError):
                await keeping
