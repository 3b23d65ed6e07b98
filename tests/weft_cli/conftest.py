"""Points commands at a fake registry."""

from collections.abc import Iterator

import pytest

from tests.weft_cli.fake_api import FakeRegistry


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeRegistry]:
    """The registry that commands ask."""
    found = FakeRegistry()
    monkeypatch.setenv("WEFT_HTTP_ADDR", found.address)
    yield found
    found.close()
