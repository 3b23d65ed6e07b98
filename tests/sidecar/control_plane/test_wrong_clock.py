"""Renewals where the machine's clock and the CA's differ."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from structlog.testing import capture_logs

from ca.authority import new_root
from sidecar.telemetry.stats import Telemetry
from tests.support.faults.clocks import DAY_S, MovedClock
from tests.support.identity.pki import issue_leaf
from tests.support.waiting import until
from weft.identity.spiffe import SpiffeId
from weft.kernel.clock import utc_now
from weft.mesh_client import schedule
from weft.mesh_client.identity import Identity, Svid
from weft.mesh_client.renewal import SKEW_PAUSE_MAX_S, SKEW_PAUSE_MIN_S
from weft.pb.mesh.v1.mesh_pb2 import SignCertificateResponse

WEB = SpiffeId("example.weft", "dc1", "web")


class Proxy(MovedClock):
    """A machine's clock, the certificates that it has taken, and its CA."""

    def __init__(self) -> None:
        super().__init__()
        self.ca_ahead_s = 0.0
        self.signed = self.looks = 0
        self.taken: list[Svid] = []
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._root = new_root(WEB.trust_domain, self._key, 1, utc_now() - timedelta(days=400))

    def wall(self) -> float:
        self.looks += 1
        return super().wall()

    async def sign(self, csr_der: bytes) -> SignCertificateResponse:
        self.signed += 1
        now = datetime.fromtimestamp(self.wall() - self.ahead_s + self.ca_ahead_s, UTC)
        leaf = issue_leaf(self._root, self._key, csr_der, WEB, self.signed, now)
        await asyncio.sleep(0)
        return SignCertificateResponse(chain_der=[leaf.leaf_der])

    async def has_looked(self) -> None:
        wanted = self.looks + 30
        await until(lambda: self.looks >= wanted, "the clock is read several times")

    def is_valid(self) -> bool:
        return self.taken[-1].is_valid_at(super().wall())


@pytest.fixture
async def proxy(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Proxy]:
    monkeypatch.setattr(schedule, "POLL_INTERVAL_S", 0.001)
    made = Proxy()
    identity = Identity(made.sign, made, random.Random(1), Telemetry())
    made.taken.append(await identity.obtain())
    renewing = asyncio.create_task(identity.renew_forever(made.taken[0], made.taken.append))
    await made.has_looked()
    yield made
    renewing.cancel()
    with suppress(asyncio.CancelledError):
        await renewing


@pytest.mark.parametrize("days", [1, 2.9999, 4, 3650, -1, -365])
async def test_clock_skew_is_logged_once_and_does_not_flood_ca(proxy: Proxy, days: float) -> None:
    with capture_logs() as lines:
        proxy.ahead_s = days * DAY_S
        await proxy.has_looked()
        proxy.passed_s += SKEW_PAUSE_MIN_S
        await proxy.has_looked()
    [told] = [it for it in lines if it["log_level"] == "error"]
    assert round(told["ahead_s"] / DAY_S) == round(days)
    assert 2 <= proxy.signed <= 5
    before, proxy.ahead_s = len(proxy.taken), 0
    await until(lambda: len(proxy.taken) > before and proxy.is_valid(), "a new certificate")


@pytest.mark.parametrize("days", [4, -4])
async def test_valid_certificate_is_kept_when_ca_clock_is_skewed(proxy: Proxy, days: int) -> None:
    proxy.ca_ahead_s, proxy.passed_s = days * DAY_S, 2 * DAY_S
    await until(lambda: proxy.signed > 1, "a renewal")
    await proxy.has_looked()
    assert len(proxy.taken) == 1
    proxy.ca_ahead_s = 0
    proxy.passed_s += SKEW_PAUSE_MAX_S
    await until(lambda: len(proxy.taken) == 2 and proxy.is_valid(), "a new certificate")


async def test_sidecar_with_slow_clock_uses_new_certificate_once_it_is_valid(proxy: Proxy) -> None:
    proxy.ca_ahead_s, proxy.passed_s = 200, 2 * DAY_S
    await until(lambda: proxy.signed > 1, "a renewal")
    await proxy.has_looked()
    proxy.passed_s += SKEW_PAUSE_MAX_S
    await until(lambda: len(proxy.taken) == 2 and proxy.is_valid(), "the certificate that waited")
