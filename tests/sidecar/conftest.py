"""Fixtures of the sidecar's shell."""

from collections.abc import AsyncIterator

import pytest

from sidecar.h2 import abuse
from sidecar.proxy import upstream
from tests.support.data_plane.fake_registry import FakeRegistry


@pytest.fixture
async def registry() -> AsyncIterator[FakeRegistry]:
    running = FakeRegistry()
    await running.start()
    yield running
    await running.stop()


@pytest.fixture
def buckets_do_not_leak(monkeypatch: pytest.MonkeyPatch) -> None:
    """A fixed number of frames then reaches a limit, however slowly the machine sends them."""
    for rate in ("RESETS_PER_S", "CONTROL_PER_S", "EMPTY_PER_S"):
        monkeypatch.setattr(abuse, rate, 0)
    for rate in ("RESETS_PER_S", "PEER_RESETS_PER_S"):
        monkeypatch.setattr(upstream, rate, 0)
