"""Sends spans to an OpenTelemetry collector in the background, as OTLP over HTTP or gRPC.

Requests never wait for the export. A thread sends batches from a bounded queue. If a batch still fails after
the library's retries, its spans are counted and dropped.
"""

import asyncio
import logging
from bisect import bisect_left
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

import structlog

from weft.kernel import trust
from weft.kernel.outgoing.channels import DIRECT
from weft.telemetry.exposition import Exemplar
from weft.telemetry.histogram import BOUNDS_S

from .calls import EndedCall
from .counters import SPANS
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

log = structlog.get_logger(__name__)


class OtlpExporter:
    """Sends queued spans to the configured collector, if any. Start `run` as a background task."""

    def __init__(self, spans: SpanQueue, telemetry: Telemetry, service: str, instance_key: str) -> None:
        self._spans = spans
        self._telemetry = telemetry
        self._service = service
        self._instance_key = instance_key
        self._endpoint = ""
        self._client: tuple[str, SpanExporter] | None = None  # the sending thread's endpoint and exporter
        self._maker: SpanMaker | None = None
        self._failing = ""  # the endpoint whose outage was logged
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
        """Sends one batch. Returns True if it was full, so that more spans may be waiting."""
        batch = self._spans.take(BATCH_SPANS_MAX)
        if batch and self._endpoint:
            endpoint = self._endpoint
            problem = await asyncio.to_thread(self._send, batch, endpoint)
            self._telemetry.count(SPANS, "failed" if problem else "exported").value += len(batch)
            self._log_change(endpoint, problem)
            if not problem:
                self._save_exemplars(batch)
        return len(batch) == BATCH_SPANS_MAX

    def _log_change(self, endpoint: str, problem: str) -> None:
        """Logs only the start and the end of an outage."""
        failing = endpoint if problem else ""
        if failing == self._failing:
            return
        self._failing = failing
        url = urlsplit(endpoint)
        collector = f"{url.scheme}://{url.netloc.rpartition('@')[2]}"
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

    def _send(self, batch: list[EndedCall], endpoint: str) -> str:
        """Exports one batch, in a thread. Returns the reason for a failure, or ""."""
        try:
            if self._maker is None:
                from ..spans import SpanMaker

                self._maker = SpanMaker(self._service, self._instance_key)
            result = self._get_exporter(endpoint).export(self._maker.spans(batch))
        except Exception as error:  # no error in the library may end the sidecar
            return f"{type(error).__name__}: {error}"[:300]
        return "" if result.name == "SUCCESS" else "the collector is unreachable or rejected the spans"

    def _get_exporter(self, endpoint: str) -> SpanExporter:
        """Returns the cached exporter, or a new one if the endpoint has changed. Runs in a thread."""
        if self._client is None or self._client[0] != endpoint:
            if self._client is not None:
                self._client[1].shutdown()
            self._client = endpoint, exporter_for(endpoint)
        return self._client[1]


def exporter_for(endpoint: str) -> SpanExporter:
    """Builds OpenTelemetry's exporter for an http, https, grpc or grpcs URL."""
    # Silence the library, which logs every failed attempt. `_log_change` logs once per outage instead.
    logging.getLogger("opentelemetry").setLevel(logging.CRITICAL)
    parts = urlsplit(endpoint)
    if parts.scheme.startswith("http"):
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter as Http

        from weft.kernel.outgoing.blocking_sessions import inner_session

        from .racing_adapter import RacingAdapter

        session = inner_session()
        session.mount(f"{parts.scheme}://{parts.netloc}/", RacingAdapter(endpoint, TIMEOUT_S))
        whole = parts if parts.path.strip("/") else parts._replace(path=TRACES_PATH)
        return Http(whole.geturl(), timeout=TIMEOUT_S, session=session)
    import grpc
    from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter as Grpc

    insecure = parts.scheme == "grpc"
    # `Any`, because the exporter declares string values, but gRPC needs an integer here.
    options: Any = DIRECT
    overrides = "OTEL_EXPORTER_OTLP_CERTIFICATE", "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE"
    roots = None if insecure else trust.grpc_roots(*overrides)
    credentials = grpc.ssl_channel_credentials(roots) if roots else None
    return Grpc(parts.netloc, insecure, credentials, timeout=TIMEOUT_S, channel_options=options)
