"""A registry with access control and four services."""

import pytest

from registry.observe import seen_calls
from registry.rollouts.watch import runner as watches
from tests.support.control_plane.changes import running_shop


@pytest.fixture
async def shop(monkeypatch):
    for loop in seen_calls, watches:
        monkeypatch.setattr(loop, "POLL_INTERVAL_S", 3600)  # `Shop.run` takes their turns
    async with running_shop() as running:
        yield running
