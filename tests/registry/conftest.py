"""What tests of several packages of the registry share."""

import pytest

from registry.api.mesh import tap
from registry.cluster import agents
from registry.rollouts.canary import runner as canaries


@pytest.fixture
def short_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """A registry in this process looks at agents, canaries and taps ten times a second. Its limits stay."""
    monkeypatch.setattr(agents, "TICK_S", 0.1)
    monkeypatch.setattr(canaries, "POLL_INTERVAL_S", 0.1)
    monkeypatch.setattr(tap, "WAIT_S", 0.1)
