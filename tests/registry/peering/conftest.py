"""Quick heartbeats, and two registries that are not peered yet."""

import pytest

from registry.peering import limits
from tests.support.registry import running_registry


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(limits, "HEARTBEAT_S", 0.05)
    monkeypatch.setattr(limits, "STAGGER_S", 0.01)
    monkeypatch.setattr(limits, "REDIAL_S_MAX", 0.1)
    monkeypatch.setattr(limits, "RECONNECT_S", 0.2)


@pytest.fixture
async def west():
    async with running_registry() as client:
        yield client


@pytest.fixture
async def east(west):
    async with running_registry() as client:
        yield client
