# Hot path: bench/telemetry.py
"""Joins each request to its trace, or starts a sampled trace.

A sampled request gets a rewritten context, with our span as the next hop's parent. The sidecar never writes
"not sampled": an application's SDK obeys that, and would record nothing. So a request that comes without a
context, and that we do not sample, goes on without one.
"""

import random

from weft.proxy_rules.values import PPM_MAX

from ..h2.block import Block, Literal
from ..h2.primitives import encode_raw
from ..policy import trace_context
from ..policy.trace_context import TRACEPARENT, Context, SpanIds, is_unsampled
from .exchange import Exchange, OnEnd


class Tracer:
    """Adds spans to sampled traces. It samples `ppm` per million of the requests that have no decision."""

    __slots__ = ("_on_end", "_ppm", "_rng")

    def __init__(self, ppm: int, rng: random.Random, on_end: OnEnd | None = None) -> None:
        self._ppm = ppm
        self._rng = rng
        self._on_end = on_end  # called when a sampled request ends

    def join_trace(self, exchange: Exchange) -> None:
        """Gives a sampled request its `span`, and its context for the next hop."""
        extra = exchange.block.extra
        if extra.is_traced:
            if extra.traceparent is None or is_unsampled(extra.traceparent) is None:
                self._continue_trace(exchange)
        elif self._ppm and self._draw(exchange):
            self._start_trace(exchange)

    def _draw(self, exchange: Exchange) -> bool:
        """Whether to sample a request that has no decision.

        A calling sidecar has drawn already. A second draw would double the share, with half a trace each.
        """
        return not exchange.conn.peer_is_sidecar and self._rng.random() * PPM_MAX < self._ppm

    # --- sampled and unusual contexts ----------------------------------------------------------------

    def _continue_trace(self, exchange: Exchange) -> None:
        literals = list(exchange.block.extra)
        context = trace_context.extract(literals)
        if context is None:
            if self._draw(exchange):  # a new trace replaces the invalid context
                self._set_headers(exchange, trace_context.strip_headers(literals))
                self._start_trace(exchange)
        elif context.sampled or (context.sampled is None and self._draw(exchange)):
            span = self._new_span(context)
            self._mark_sampled(exchange, span)
            self._set_headers(
                exchange, trace_context.inject_span(literals, context, span.trace_id, span.span_id)
            )
        elif (forwarded := trace_context.propagate(literals, context)) != literals:
            self._set_headers(exchange, forwarded)

    def _mark_sampled(self, exchange: Exchange, span: SpanIds) -> None:
        exchange.span = span
        exchange.on_end = self._on_end

    def _start_trace(self, exchange: Exchange) -> None:
        span = SpanIds(self._rng.randbytes(16).hex(), self._rng.randbytes(8).hex(), "")
        self._mark_sampled(exchange, span)
        value = encode_raw(f"00-{span.trace_id}-{span.span_id}-01".encode())
        block = exchange.block
        wire = block.extra.wire + Literal(TRACEPARENT, value, False).to_hpack()
        exchange.block = Block(block.head, block.extra.with_wire(wire))

    def _set_headers(self, exchange: Exchange, literals: list[Literal]) -> None:
        block = exchange.block
        exchange.block = Block(block.head, block.extra.with_literals(literals))

    def _new_span(self, context: Context) -> SpanIds:
        span_id = self._rng.randbytes(8).hex()
        return SpanIds(context.trace_id or self._rng.randbytes(16).hex(), span_id, context.span_id)
