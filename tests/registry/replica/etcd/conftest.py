"""What tests against a real etcd share: logs that are closed, and each etcd that they run on."""

import subprocess
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from registry.replica.etcd.engine import EtcdLog, open_etcd
from tests.support.other_programs import etcd
from tests.support.other_programs.etcd import ADDRESS, OUTAGE_S, Opener


@pytest.fixture
async def opened() -> AsyncIterator[Opener]:
    """Opens logs, and closes them at the end."""
    logs: list[EtcdLog] = []

    async def open_(url: str, **options: Any) -> EtcdLog:
        logs.append(await open_etcd(url, address=ADDRESS, **{"outage_timeout_s": OUTAGE_S, **options}))
        return logs[-1]

    yield open_
    for log in logs:
        await log.close()


@pytest.fixture(scope="module", params=["debian", pytest.param("current", marks=[pytest.mark.long])])
def each_etcd(request: pytest.FixtureRequest) -> Iterator[str]:
    """Debian's etcd, then a current one where Go can build it."""
    if request.param == "debian":
        yield request.param
        return
    try:
        program = etcd.build_current()
    except (OSError, subprocess.SubprocessError) as error:
        pytest.skip(f"a current etcd cannot be built here: {error}")
    with etcd.started_as(program):
        yield request.param
