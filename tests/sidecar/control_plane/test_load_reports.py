"""The stream of observations comes, comes back, and never gets in the way."""

import asyncio
import random
from bisect import bisect_left
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from itertools import chain, repeat
from unittest.mock import AsyncMock, Mock

import pytest

from sidecar.control_plane import load_reports
from sidecar.control_plane.load_reports import LoadReporter, _Stream
from sidecar.control_plane.measurements import LoadMeter
from sidecar.telemetry.sinks import Sinks
from sidecar.telemetry.stats import OUTCOME, Direction, Telemetry
from sidecar.telemetry.tap_feed import open_feed
from tests.support.data_plane.fake_registry import FakeRegistry
from tests.support.waiting import until
from weft.kernel.aio import Tasks
from weft.kernel.clock import SystemClock
from weft.mesh_client.errors import CredentialRejected
from weft.mesh_client.session import Session
from weft.pb.mesh.v1.observe_pb2 import ObservationRequest, Pace
from weft.telemetry.histogram import FINE_BOUNDS_S


class Running:
    def __init__(self, registry: FakeRegistry) -> None:
        self.registry = registry
        self.telemetry = Telemetry()
        self.sinks = Sinks(self.telemetry, SystemClock())
        self.session = Session(registry.credential)
        self.observer = LoadReporter(
            self.session, self.telemetry, partial(open_feed, self.sinks), random.Random(1), AsyncMock()
        )

    def call(self) -> None:
        series = self.telemetry.series(Direction.OUTBOUND, "web", "orders")
        series.ended[OUTCOME[200] - 1] += 1
        series.fine[bisect_left(FINE_BOUNDS_S, 0.001)] += 1

    def told(self) -> int:
        """How many calls the registry has heard of."""
        heard = self.registry.heard.observations
        return sum(end.requests for it in heard for call in it.measurements.calls for end in call.ended)

    async def observed(self, times: int) -> None:
        await until(
            lambda: self.registry.heard.observed >= times and self.observer._stream, f"{times} streams"
        )


@asynccontextmanager
async def running(registry: FakeRegistry) -> AsyncIterator[Running]:
    found, tasks = Running(registry), Tasks()
    tasks.spawn(found.observer.run(), "observer")
    try:
        yield found
    finally:
        await tasks.close()
        await found.session.close()


async def test_calls_are_reported_and_summed(registry: FakeRegistry) -> None:
    async with running(registry) as sidecar:
        await sidecar.observed(1)
        sidecar.call()
        await until(lambda: sidecar.told() == 1, "the first call")
        sidecar.call()
        sidecar.call()
        await until(lambda: sidecar.told() == 3, "the others")


@pytest.mark.parametrize(("gap_max_s", "told"), [(0, 1), (3600, 3)])
async def test_stream_reconnects_and_backfills_only_short_gaps(
    registry: FakeRegistry, monkeypatch: pytest.MonkeyPatch, gap_max_s: int, told: int
) -> None:
    monkeypatch.setattr(load_reports, "GAP_MAX_S", gap_max_s)
    async with running(registry) as sidecar:
        await sidecar.observed(1)
        await registry.stop()
        await until(lambda: not sidecar.observer._stream, "the end of the stream")
        sidecar.call()
        sidecar.call()
        await registry.start()
        await sidecar.observed(2)
        sidecar.call()
        await until(lambda: sidecar.told() % 2, "the last call")
        assert sidecar.told() == told


async def test_reporting_survives_switch_to_another_server(registry: FakeRegistry) -> None:
    """The subscription closes the channel when it goes on to the next server."""
    async with running(registry) as sidecar:
        await sidecar.observed(1)
        await sidecar.session.close()
        await sidecar.observed(2)
        sidecar.call()
        await until(lambda: sidecar.told() == 1, "the call")


@pytest.mark.invariant("revocation")
async def test_revoked_credential_is_not_retried(registry: FakeRegistry) -> None:
    sidecar = Running(registry)
    registry.revoked = True
    with pytest.raises(CredentialRejected):
        await sidecar.observer.run()
    await sidecar.session.close()


async def test_shorter_reporting_interval_takes_effect_immediately() -> None:
    telemetry = Telemetry()
    stream = _Stream(LoadMeter(telemetry), None, None, None)
    for period_ms in (60_000, 100):
        stream.handle(ObservationRequest(pace=Pace(period_ms=period_ms)))
        await asyncio.sleep(0)
    telemetry.series(Direction.OUTBOUND, "web", "orders").ended[OUTCOME[200]] += 1
    async with asyncio.timeout(30), aclosing(stream.messages()) as told:
        assert (await anext(told)).measurements.calls
    await stream.close()


@pytest.mark.parametrize("takes_successes", [False, True])
async def test_successes_go_as_columns_only_to_a_server_that_takes_them(takes_successes: bool) -> None:
    telemetry = Telemetry()
    stream = _Stream(LoadMeter(telemetry), None, None, None)
    series = telemetry.series(Direction.OUTBOUND, "web", "orders")
    series.ended[OUTCOME[200] - 1] = series.fine[10] = 1
    stream.handle(ObservationRequest(pace=Pace(period_ms=1000, takes_successes=takes_successes)))
    async with asyncio.timeout(30), aclosing(stream.messages()) as told:
        report = (await anext(told)).measurements
    await stream.close()
    assert (len(report.calls), report.successes.requests) == ((0, [1]) if takes_successes else (1, []))


async def test_reports_go_on_after_an_error(virtual_clock) -> None:
    meter = Mock()
    meter.collect.side_effect = chain([None, ValueError("a bug")], repeat(None))
    stream = _Stream(meter, Mock(), AsyncMock(), None)
    stream._period_changed.set()
    await asyncio.sleep(5 * load_reports.PERIOD_S)
    await stream.close()
    assert meter.collect.call_count > 2
