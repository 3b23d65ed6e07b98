"""The stream that reports this sidecar's measurements to the registry.

Proxied traffic does not depend on this stream. Unreported counts survive a switch to another server, but are
dropped after a longer outage.
"""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial

import structlog

from weft.kernel.aio import Tasks, time_to_next_tick
from weft.mesh_client.errors import RegistryUnreachable
from weft.mesh_client.renewal import backoff_s
from weft.mesh_client.session import Session
from weft.pb.mesh.v1.observe_pb2 import Observation, ObservationRequest, Pace, Scrape, Scraped
from weft.protocol.scraping import GZIP_BYTES_MAX, NO_APP_METRICS, MetricsPage, ScrapeFailed

from ..telemetry.stats import Telemetry
from ..telemetry.tap_feed import OpenTap
from .measurements import LoadMeter, pack_successes
from .remote_taps import RemoteTaps

PERIOD_S = 1.0  # the reporting interval, until the registry sets another
PERIOD_MIN_S = 0.1
PERIOD_MAX_S = 60.0
QUEUE_MAX = 4  # the most messages queued for the stream
GAP_MAX_S = 3.0  # if disconnected for longer, drop the unreported counts, which would look like a burst
LAST_REPORT_S = 1.0  # at shutdown, the time for the server to read the last report

log = structlog.get_logger(__name__)

Handler = Callable[[ObservationRequest], None]
Render = Callable[[str], Awaitable[bytes]]
"""Takes an Accept header, and returns the gzipped metrics page."""
ScrapeApplication = Callable[[str], Awaitable[MetricsPage]]
"""Takes an Accept header, and returns the application's page. Raises ScrapeFailed."""


def next_report_time(last: float, period_s: float) -> float:
    """Returns when the next report is due, on the event loop's clock.
    For periods above a second, the time is rounded to a full wall-clock second. The reports of a large mesh
    then arrive in groups, so the server wakes less often."""
    if period_s <= PERIOD_S:
        return last + period_s
    offset = time.time() - asyncio.get_running_loop().time()
    return round(last + period_s + offset) - offset


class LoadReporter:
    """Sends measurements to the same registry server that supplies the configuration."""

    def __init__(
        self,
        session: Session,
        telemetry: Telemetry,
        open_tap: OpenTap,
        rng: random.Random,
        render: Render,
        scrape_application: ScrapeApplication | None = None,
    ) -> None:
        self._scrape_application = scrape_application
        self._render = render
        self._session = session
        self._meter = LoadMeter(telemetry)
        self._open_tap = open_tap
        self._rng = rng
        self._failures = 0
        self._stream: _Stream | None = None  # set once a server has answered
        self._disconnected_at = 0.0

    async def run(self) -> None:
        """Keeps a reporting stream open, reconnecting for ever. Raises CredentialRejected."""
        self._disconnected_at = time.monotonic()
        while True:
            stream = _Stream(self._meter, self._open_tap, self._render, self._scrape_application)
            try:
                await self._session.observe(stream.messages(), self._make_handler(stream))
            except RegistryUnreachable as error:
                self._failures += 1
                wait_s = backoff_s(self._failures, self._rng.random())
                log.debug(
                    "load report stream failed; retrying", error=str(error), retry_in_s=round(wait_s, 2)
                )
            finally:
                if self._stream:
                    self._stream = None
                    self._disconnected_at = time.monotonic()
                await stream.close()
            await asyncio.sleep(wait_s)

    async def finish(self) -> None:
        """Sends a last report at shutdown, so that calls that ended during the drain are counted."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LAST_REPORT_S):
                if self._stream:
                    await self._stream.finish()

    def _make_handler(self, stream: _Stream) -> Handler:
        def handle(request: ObservationRequest) -> None:
            if not self._stream and time.monotonic() - self._disconnected_at > GAP_MAX_S:
                self._meter.discard_counts()
            self._stream = stream
            self._failures = 0
            stream.handle(request)

        return handle


class _Stream:
    """Sends observations and handles the registry's requests, for the life of one stream."""

    def __init__(
        self,
        meter: LoadMeter,
        open_tap: OpenTap,
        render: Render,
        scrape_application: ScrapeApplication | None,
    ) -> None:
        self._scrape_application = scrape_application
        self._meter = meter
        self._queue: asyncio.Queue[Observation | None] = asyncio.Queue(QUEUE_MAX)  # None ends the stream
        self._closed = asyncio.Event()
        self._taps = RemoteTaps(open_tap, self._queue.put)
        self._tasks = Tasks()
        self._period_s = PERIOD_S
        self._takes_successes = False
        self._paths = Pace.PATHS_UNSPECIFIED
        self._period_changed = asyncio.Event()
        self._is_reporting = False
        self._tasks.spawn_loop(self._report_loop, "measurements")
        self._scrapes: asyncio.Queue[Scrape] = asyncio.Queue(QUEUE_MAX)
        self._tasks.spawn_loop(partial(self._answer_scrapes, render), "scrapes")

    async def finish(self) -> None:
        """Sends the last report, and waits until the server has read it and ended the stream."""
        await self._report()
        await self._queue.put(None)
        await self._closed.wait()

    async def close(self) -> None:
        self._closed.set()
        await self._taps.close()
        await self._tasks.close()

    async def messages(self) -> AsyncIterator[Observation]:
        while (message := await self._queue.get()) is not None:
            yield message

    async def _report_loop(self) -> None:
        if not self._is_reporting:  # counts accumulate until a server sets the reporting period
            await self._period_changed.wait()
        self._is_reporting = True
        now = asyncio.get_running_loop().time
        due = now() + time_to_next_tick(PERIOD_S) - PERIOD_S  # in step with the process's other timers
        while True:
            await self._report()
            due = await self._wait_until_due(due)
            if now() - due > self._period_s:  # the stream or the process has stalled
                due = now()

    async def _report(self) -> None:
        if (gained := self._meter.collect(self._paths)) is not None:
            if self._takes_successes:
                pack_successes(gained)
            await self._queue.put(Observation(measurements=gained))

    async def _wait_until_due(self, start: float) -> float:
        """Waits until the next report is due, and returns the due time. Follows changes of the period."""
        with suppress(TimeoutError):
            while True:
                self._period_changed.clear()
                due = next_report_time(start, self._period_s)
                async with asyncio.timeout_at(due):
                    await self._period_changed.wait()
        return due

    async def _answer_scrapes(self, render: Render) -> None:
        while True:
            scrape = await self._scrapes.get()
            page = await render(scrape.accept)
            answer = Scraped(id=scrape.id, gzip=page if len(page) <= GZIP_BYTES_MAX else b"")
            await self._queue.put(Observation(scraped=answer))

    async def _answer_for_application(self, scrape: Scrape) -> None:
        try:
            if self._scrape_application is None:
                raise ScrapeFailed(NO_APP_METRICS)
            page = await self._scrape_application(scrape.accept)
            answer = Scraped(id=scrape.id, gzip=page.gzip, content_type=page.content_type)
        except ScrapeFailed as error:
            answer = Scraped(id=scrape.id, error=str(error))
        await self._queue.put(Observation(scraped=answer))

    def handle(self, request: ObservationRequest) -> None:
        match request.WhichOneof("kind"):
            case "pace":
                self._period_s = min(PERIOD_MAX_S, max(PERIOD_MIN_S, request.pace.period_ms / 1000))
                self._takes_successes = request.pace.takes_successes
                self._paths = request.pace.paths
                self._period_changed.set()
            case "tap":
                self._taps.start(request.tap.id, request.tap.query)
            case "end_tap":
                self._taps.stop(request.end_tap.id)
            case "scrape" if not self._scrapes.full():
                self._scrapes.put_nowait(request.scrape)
            case "scrape_application" if not self._queue.full():  # a slow one must not delay the others
                answering = self._answer_for_application(request.scrape_application)
                self._tasks.spawn(answering, "scrape of the application")
