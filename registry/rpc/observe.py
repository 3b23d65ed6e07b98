"""The streams on which sidecars report their measurements."""

import asyncio
import random
import secrets
from collections import Counter
from typing import Any

import grpc

from weft.kernel.aio import Tasks
from weft.kernel.pacing import FIGURES, Pacer
from weft.pb.mesh.v1 import observe_pb2 as pb

from ..catalog.state import State
from ..catalog.tables.config_entries import watch_config_kind
from ..catalog.tables.credentials import CredentialRecord, watch_credential
from ..catalog.tables.experiments import WATCH_EXPERIMENTS
from ..catalog.tables.services import Service, get_instance, watch_instance
from ..config_entries.canary import ServiceCanary
from ..identity.credentials import REFUSED, is_still_valid
from ..identity.errors import Unauthenticated
from ..measurements.gauges import Sample, build_sample
from ..measurements.report_interval import PERIODS_S, POPULAR_PERIOD_S, SERVICE_SERIES_MAX, period_s
from ..measurements.reporter import Report, Reporter
from ..measurements.wire import count_calls
from ..observe.aggregator import Aggregator
from ..observe.comeback import SLOW_PERIOD_S
from ..observe.scrapes import StreamScraper
from ..observe.taps import TapHub
from ..push.outbox import Outbox
from ..replica.port import Log

MEASUREMENTS_EVERY_S = 0.1
"""The minimum time between reading two reports of one sidecar, so that it cannot crowd out the others."""
CALLS_PER_S = 2000
"""The most measurements per second on one stream, so that no sidecar uses up the server's forwarding
limit."""
QUEUED_REQUESTS_MAX = 64  # queued requests per sidecar
RECHECK_S = 600.0  # how often an idle stream rechecks its credential, in case a wake-up is lost
COMEBACK_RECHECK_S = PERIODS_S[-1]
"""A slowed stream rechecks its period as often as it would report: no key fires when a watch begins, or when
all proxies are back."""

Context = grpc.aio.ServicerContext[Any, Any]


class ReportPacers:
    """Reports that a decision reads have their own queue, so that no backlog of the others holds them up."""

    def __init__(self) -> None:
        self.usual = Pacer(FIGURES)
        self.fast = Pacer(FIGURES)


class ObserveStream:
    def __init__(
        self,
        log: Log,
        tasks: Tasks,
        record: CredentialRecord,
        context: Context,
        aggregator: Aggregator,
        tap_hub: TapHub,
        series: Counter[str],
    ) -> None:
        """Sets up one sidecar's stream of measurement reports.

        `series` is shared by all streams, and adds up the sizes of their last reports, by service.
        """
        self._series = series
        self._own_series = 0
        self._log = log
        self._tasks = tasks
        self._record = record
        self.instance_key = self._key = record.instance_key
        self._context = context
        self._on_report = aggregator.on_sidecar_report
        self._comeback = aggregator.comeback
        self._may_slow_down = True  # until a decision has needed its reports
        self._tap_hub = tap_hub
        self._reporter = Reporter(aggregator.rules, _require_instance(log.view(), self._key))
        self.service = self._reporter.service
        # A random stream id. The instance key is not unique while one sidecar replaces another.
        self._id = secrets.randbits(64)
        self._period_s = 0  # the reporting period last sent to the sidecar
        self._paths = pb.Pace.PATHS_UNSPECIFIED  # likewise
        self._next_at = 0.0  # the earliest time to process the next report
        self._requests = Outbox[pb.ObservationRequest]()
        self.scraper = StreamScraper(self.send_request)

    def send_request(self, request: pb.ObservationRequest) -> None:
        """Queues a request to the sidecar without blocking. Drops it if the queue is full."""
        if len(self._requests) < QUEUED_REQUESTS_MAX:
            self._requests.put(request)

    async def run(self, pacers: ReportPacers) -> None:
        """Runs until disconnected. Raises InvalidMeasurement, or Unauthenticated after a revocation."""
        self._update_report_period(self._log.view())
        try:
            with self._tap_hub.register_stream(self):
                await self._wait_first(
                    self._tasks.spawn(self._read(pacers), f"observation {self._key}"),
                    self._tasks.spawn(self._write(), f"requests to {self._key}"),
                    self._tasks.spawn(self._wait_until_revoked(), f"credential {self._key}"),
                )
        finally:
            self._update_series_count(0)
            self._on_report(Report([], []), Sample(self._id, 0, {}))  # clear this stream's open calls
        if not is_still_valid(self._log.view(), self._record):
            raise Unauthenticated(REFUSED)

    async def _wait_first(self, *tasks: asyncio.Task[None]) -> None:
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            for task in tasks:
                task.cancel()

    async def _write(self) -> None:
        while True:
            await self._context.write(await self._requests.get())

    async def _read(self, pacers: ReportPacers) -> None:
        while isinstance(message := await self._context.read(), pb.Observation):
            await (pacers.fast if self._period_s == PERIODS_S[0] else pacers.usual).wait_turn()
            match message.WhichOneof("kind"):
                case "measurements":
                    await self._record_measurements(message.measurements)
                case "tapped":
                    self._tap_hub.on_tapped(self, message.tapped)
                case "scraped":
                    self.scraper.on_response(message.scraped)
            del message  # it would stay until the next one, and a popular service's take half a megabyte

    async def _record_measurements(self, batch: pb.Measurements) -> None:
        count = count_calls(batch) + len(batch.methods) + len(batch.instances) + len(batch.refused_hosts)
        await self._throttle(count + len(batch.waits))
        state = self._log.view()
        report = self._reporter.read(state, batch)
        self._update_series_count(sum(edge.inbound for edge, _ in report.calls))
        self._update_report_period(state)
        # This is an upper bound on the time until the sidecar's next report.
        sample = build_sample(self._id, max(period_s(state), self._period_s), report.calls, report.parts)
        self._on_report(report, sample)

    def _update_series_count(self, count: int) -> None:
        self._series[self.service] += count - self._own_series
        self._own_series = count
        if not self._series[self.service]:
            del self._series[self.service]

    def _update_report_period(self, state: State) -> None:
        wanted_s = self._reporter.period_s(state)
        if wanted_s == PERIODS_S[-1] and self._series[self.service] > SERVICE_SERIES_MAX:
            is_first = self._period_s <= wanted_s  # a first period of random length spreads the reports
            wanted_s = (
                random.randint(wanted_s + 1, wanted_s + POPULAR_PERIOD_S) if is_first else POPULAR_PERIOD_S
            )
        if self._may_slow_down and self._comeback.is_crowded:
            self._may_slow_down = not self._reporter.may_be_evidence(state)
            if self._may_slow_down and wanted_s <= PERIODS_S[-1]:
                wanted_s = SLOW_PERIOD_S
        paths = self._reporter.wanted_paths(state)
        if (wanted_s, paths) != (self._period_s, self._paths) and len(self._requests) < QUEUED_REQUESTS_MAX:
            self._period_s = wanted_s
            self._paths = paths
            pace = pb.Pace(period_ms=wanted_s * 1000, takes_successes=True, paths=paths)
            self.send_request(pb.ObservationRequest(pace=pace))

    async def _throttle(self, calls: int) -> None:
        now = asyncio.get_running_loop().time()
        if now < self._next_at:
            await asyncio.sleep(self._next_at - now)
        self._next_at = max(self._next_at, now) + max(MEASUREMENTS_EVERY_S, calls / CALLS_PER_S)

    async def _wait_until_revoked(self) -> None:
        """Returns when the credential is withdrawn. Until then, adjusts the reporting period as canaries and
        experiments change. Raises NotReady if the log closes."""
        judges = WATCH_EXPERIMENTS, watch_config_kind(ServiceCanary.KIND)
        keys = frozenset((watch_credential(self._key), watch_instance(self._key), *judges))
        try:
            while is_still_valid(state := self._log.view(), self._record):
                self._reporter.mark_connected(state)
                self._update_report_period(state)
                wait_s = RECHECK_S if self._comeback.is_over else COMEBACK_RECHECK_S
                await self._log.wait(keys, state.index, wait_s)
        finally:
            self._reporter.mark_disconnected()


def instance_service_name(state: State, key: str) -> str:
    """Returns the name of the service that the instance's sidecar represents. Raises Unauthenticated."""
    row = _require_instance(state, key)
    return row.connects_to or row.name


def _require_instance(state: State, key: str) -> Service:
    """Returns the instance's catalog row. Raises Unauthenticated if the instance is not registered."""
    row = get_instance(state, key)
    if row is None:
        raise Unauthenticated(REFUSED)
    return row
