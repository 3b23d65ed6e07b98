"""Reports single requests to tracing, the access log and taps.

A listener has an observer only while one of these is on. Otherwise a request pays just two comparisons.
"""

import random
from dataclasses import replace
from urllib.parse import unquote_to_bytes

from weft.kernel.clock import Clock
from weft.kernel.outcomes import OK, Outcome
from weft.proxy_rules.values import PPM_MAX

from ..config.snapshot import TelemetryPolicy
from ..policy.trace_context import SpanIds, extract, get_tracestate
from ..telemetry.calls import EndedCall, redacted_headers, strip_query, to_text
from ..telemetry.sinks import Sinks
from ..telemetry.tap import Tap
from .abnormal_completion import display_grpc_status, outcome_of
from .connection_manager import peer_address
from .exchange import Exchange
from .tracing import Tracer

_OK = Outcome.OK


class RequestObserver:
    """Traces, logs and taps requests. `on_start` runs for all; it decides whether `on_end` runs."""

    def __init__(self, policy: TelemetryPolicy, sinks: Sinks, rng: random.Random, clock: Clock) -> None:
        self.tracer = Tracer(policy.trace_ppm, rng, self.on_end) if policy.has_tracing else None
        self._policy = policy
        self._sinks = sinks
        self._random = rng.random
        self._clock = clock
        # If only tracing is on, `on_start` is the tracer's own method, which saves a call.
        alone = not policy.has_access_log and not sinks.taps
        self.on_start = self.tracer.join_trace if self.tracer is not None and alone else self._on_start

    def _on_start(self, exchange: Exchange) -> None:
        exchange.span = None
        if self.tracer is not None:
            self.tracer.join_trace(exchange)
        exchange.on_end = self.on_end

    def on_end(self, exchange: Exchange, seconds: float) -> None:
        sinks = self._sinks
        policy = self._policy
        is_usual = exchange.grpc_status == exchange.plan.ok_status and 0 < exchange.http_status < 400
        outcome = _OK if is_usual else outcome_of(exchange, seconds)
        failed = not is_usual and _is_error(outcome, exchange)
        logged = policy.has_access_log and self._should_log(failed)
        taps = self._matching_taps(exchange, failed) if sinks.taps else ()
        exported = exchange.span is not None and policy.otlp_endpoint
        if not (exported or logged or taps):
            return
        ended = self._build_record(exchange, outcome, seconds)
        if exported:
            sinks.spans.offer(ended)
        if logged:
            sinks.log.offer(_with_message(ended, exchange) if policy.access_log_grpc_message else ended)
        for tap in taps:
            tap.offer(_with_message(ended, exchange) if tap.filter.grpc_message else ended)

    def _matching_taps(self, exchange: Exchange, failed: bool) -> list[Tap]:
        head = exchange.block.head
        call = exchange.plan.series.call
        outcome = exchange.http_status, display_grpc_status(exchange), failed
        return [
            tap
            for tap in self._sinks.taps
            if tap.matches(call, head.method, exchange.block.path(), outcome) and tap.try_acquire()
        ]

    def _should_log(self, failed: bool) -> bool:
        policy = self._policy
        return (failed and policy.access_log_errors) or self._random() * PPM_MAX < policy.access_log_ppm

    def _build_record(self, exchange: Exchange, outcome: Outcome, seconds: float) -> EndedCall:
        head = exchange.block.head
        endpoint = exchange.endpoint
        ids = exchange.span or _unsampled_ids(exchange)
        series = exchange.plan.series
        return EndedCall(
            call=series.call,
            started_s=self._clock.wall() - seconds,
            seconds=seconds,
            method=to_text(head.method),
            path=strip_query(exchange.block.path()),
            authority=to_text(head.authority),
            grpc=exchange.plan.grpc,
            http_status=exchange.http_status,
            grpc_status=display_grpc_status(exchange),
            outcome=outcome,
            reason=exchange.reason,
            attempts=exchange.attempts,
            instance=endpoint.key if endpoint else "",
            instance_address=str(endpoint.address) if endpoint else "",
            peer_address=peer_address(exchange.conn),
            trace_id=ids.trace_id,
            span_id=ids.span_id,
            parent_id=ids.parent,
            headers=redacted_headers(exchange.block),
            trace_state=get_tracestate(exchange.block.extra) if exchange.span else "",
        )


def _with_message(ended: EndedCall, exchange: Exchange) -> EndedCall:
    return replace(ended, grpc_message=to_text(unquote_to_bytes(exchange.details.grpc_message)))


def _is_error(outcome: Outcome, exchange: Exchange) -> bool:
    """Whether the call counts as an error for a tap's `--failed` and for `AccessLogs.Errors`.

    gRPC client errors count too, because gRPC clients raise an exception for them.
    """
    return outcome.is_bad or (outcome is Outcome.CLIENT_ERROR and exchange.grpc_status > OK)


def _unsampled_ids(exchange: Exchange) -> SpanIds:
    context = extract(exchange.block.extra)
    return SpanIds(context.trace_id if context else "", "", "")
