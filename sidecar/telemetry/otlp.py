"""Sends spans to an OpenTelemetry collector in the background, as OTLP over HTTP or gRPC.

Requests never wait for the export. A thread sends batches from a bounded queue. If a batch still fails after
the library's retries, its spans are counted and dropped. If the collector names a time to wait, nothing is
sent for that long, and the batch gets one more attempt.
"""

import asyncio
import logging
import time
from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import structlog

from weft.kernel import trust
from weft.kernel.outgoing.channels import DIRECT
from weft.telemetry.exposition import Exemplar
from weft.telemetry.histogram import BOUNDS_S

from .calls import EndedCall
from .counters import SPANS
from .otlp_answers import Answer, Heard
from .sinks import SpanQueue
from .stats import Telemetry

if TYPE_CHECKING:
    from opentelemetry.sdk.trace.export import SpanExporter

    from ..spans import SpanMaker

BATCH_SPANS_MAX = 512  # OpenTelemetry's default
PAUSE_S = 1.0  # the pause between batches; nobody needs a trace sooner
TIMEOUT_S = 5.0  # per batch, including retries
TRACES_PATH = "/v1/traces"  # for OTLP/HTTP, if the endpoint has no path
FLUSH_S = 2.0  # the time allowed for sending pending spans at shutdown
WAIT_MAX_S = 300.0  # a collector's wrong clock must not stop the export for good

log = structlog.get_logger(__name__)


class _Throttled(Exception):
    """Ends the library's retries, which would come too early."""


class OtlpExporter:
    """Sends queued spans to the configured collector, if any. Start `run` as a background task."""

    def __init__(
        self,
        spans: SpanQueue,
        telemetry: Telemetry,
        service: str,
        instance_key: str,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self._now = now
        self._spans = spans
        self._telemetry = telemetry
        self._service = service
        self._instance_key = instance_key
        self._endpoint = ""
        self._client: tuple[str, SpanExporter] | None = None  # the sending thread's endpoint and exporter
        self._maker: SpanMaker | None = None
        self._failing = ""  # the endpoint whose outage was logged
        self._warning = ""  # the endpoint whose warning was logged
        self._quiet_until: dict[str, float] = {}  # of the last endpoint
        self._throttled: list[EndedCall] = []  # the batch that waits for its second attempt
        self._answer = Answer()  # the last one that the sending thread has heard
        self._enabled = asyncio.Event()

    def set_endpoint(self, endpoint: str) -> None:
        """Sets the collector's URL for the following batches. An empty URL stops the export."""
        self._endpoint = endpoint
        if endpoint:
            self._enabled.set()
        else:
            self._enabled.clear()

    async def run(self) -> None:
        while True:
            await self._enabled.wait()
            await asyncio.sleep(PAUSE_S)
            while await self._send_batch():
                pass

    async def close(self) -> None:
        try:
            async with asyncio.timeout(FLUSH_S):
                while self._endpoint and await self._send_batch():
                    pass
        except TimeoutError:
            pass
        if self._client is not None:
            self._client[1].shutdown()

    async def _send_batch(self) -> bool:
        """Sends one batch. Returns True if more spans may be waiting."""
        endpoint = self._endpoint
        if self._now() < self._quiet_until.get(endpoint, 0.0):
            return False
        is_repeat = bool(self._throttled)
        batch = self._throttled or self._spans.take(BATCH_SPANS_MAX)
        self._throttled = []
        if batch and endpoint:
            answer = await asyncio.to_thread(self._send, batch, endpoint)
            self._quiet_until = {endpoint: self._now() + min(answer.wait_s, WAIT_MAX_S)}
            if answer.wait_s and not is_repeat:
                self._throttled = batch
            else:
                self._count(batch, answer)
                self._log_change(endpoint, answer)
        return is_repeat or len(batch) == BATCH_SPANS_MAX

    def _count(self, batch: list[EndedCall], answer: Answer) -> None:
        failed = len(batch) if answer.problem else min(answer.rejected, len(batch))
        if exported := len(batch) - failed:
            self._telemetry.count(SPANS, "exported").value += exported
        if failed:
            self._telemetry.count(SPANS, "failed").value += failed
        else:  # a collector does not say which spans it has rejected
            self._save_exemplars(batch)

    def _log_change(self, endpoint: str, answer: Answer) -> None:
        """Logs only the start and the end of an outage, and a collector's first warning."""
        url = urlsplit(endpoint)
        collector = f"{url.scheme}://{url.netloc.rpartition('@')[2]}"
        problem = answer.problem
        if answer.rejected:
            problem = f"the collector rejected {answer.rejected} spans: {answer.message or 'no reason given'}"
        elif answer.message and self._warning != endpoint:
            self._warning = endpoint
            log.warning("the collector warns of spans", collector=collector, message=answer.message)
        failing = endpoint if problem else ""
        if failing == self._failing:
            return
        self._failing = failing
        if problem:
            remedy = "check the collector, and the scheme and port of OTLPEndpoint in proxy-defaults"
            log.warning("failed to export spans", collector=collector, error=problem, remedy=remedy)
        else:
            log.info("span export recovered", collector=collector)

    def _save_exemplars(self, batch: list[EndedCall]) -> None:
        """Stores exported spans as histogram exemplars. A span that was not exported would be a dead link."""
        for ended in batch:
            exemplar = Exemplar(ended.trace_id, ended.seconds, ended.started_s + ended.seconds)
            self._telemetry.exemplars.setdefault(ended.call, {})[bisect_left(BOUNDS_S, ended.seconds)] = (
                exemplar
            )

    def _send(self, batch: list[EndedCall], endpoint: str) -> Answer:
        """Exports one batch, in a thread."""
        self._answer = Answer("the collector is unreachable")
        try:
            if self._maker is None:
                from ..spans import SpanMaker

                self._maker = SpanMaker(self._service, self._instance_key)
            with suppress(_Throttled):
                self._get_exporter(endpoint).export(self._maker.spans(batch))
        except Exception as error:  # no error in the library may end the sidecar
            return Answer(f"{type(error).__name__}: {error}"[:300])
        return self._answer

    def _on_answer(self, answer: Answer) -> None:
        self._answer = answer
        if answer.wait_s:
            raise _Throttled

    def _get_exporter(self, endpoint: str) -> SpanExporter:
        """Returns the cached exporter, or a new one if the endpoint has changed. Runs in a thread."""
        if self._client is None or self._client[0] != endpoint:
            if self._client is not None:
                self._client[1].shutdown()
            self._client = endpoint, exporter_for(endpoint, self._on_answer)
        return self._client[1]


def exporter_for(endpoint: str, heard: Heard) -> SpanExporter:
    """Builds OpenTelemetry's exporter for an http, https, grpc or grpcs URL."""
    # Silence the library, which logs every failed attempt. `_log_change` logs once per outage instead.
    logging.getLogger("opentelemetry").setLevel(logging.CRITICAL)
    parts = urlsplit(endpoint)
    if parts.scheme.startswith("http"):
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter as Http

        from weft.kernel.outgoing.blocking_sessions import inner_session

        from .otlp_http import http_hook
        from .racing_adapter import RacingAdapter

        session = inner_session()
        session.hooks["response"].append(http_hook(heard))
        session.mount(f"{parts.scheme}://{parts.netloc}/", RacingAdapter(endpoint, TIMEOUT_S))
        whole = parts if parts.path.strip("/") else parts._replace(path=TRACES_PATH)
        return Http(whole.geturl(), timeout=TIMEOUT_S, session=session)
    import grpc

    from .otlp_grpc import GrpcExporter

    insecure = parts.scheme == "grpc"
    overrides = "OTEL_EXPORTER_OTLP_CERTIFICATE", "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE"
    roots = None if insecure else trust.grpc_roots(*overrides)
    credentials = grpc.ssl_channel_credentials(roots) if roots else None
    return GrpcExporter(
        heard,
        parts.netloc,
        insecure=insecure,
        credentials=credentials,
        timeout=TIMEOUT_S,
        channel_options=DIRECT,
    )
