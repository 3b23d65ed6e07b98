"""Counts the calls that did not end as usual: failed, cancelled, cut off or long ones, and tunnels.

`Downstream.on_stream_closed` counts ordinary calls. `weft.kernel.outcomes` decides what is a failure.
"""

from bisect import bisect_left
from typing import TYPE_CHECKING

from weft.kernel import outcomes
from weft.kernel.grpc_status import FAILED
from weft.kernel.outcomes import CANCELLED, NO_GRPC_STATUS, NO_STATUS_CLASS, OK, Outcome
from weft.telemetry.histogram import FINE_BOUNDS_S

from ..policy import grpc_health
from ..telemetry.recounts import OPTIONAL_METHOD, SERVER_CANCELLED, Recount
from ..telemetry.stats import CLASSES, OUTCOME, Direction, Series
from . import evidence, open_streams
from .cuts import log_denial
from .exchange import DENIED, HANDED_BACK, Exchange
from .peer_replies import is_cancelled_by_server

if TYPE_CHECKING:
    from ..telemetry.stats import MethodStats

_CUT_OFF = NO_STATUS_CLASS, NO_GRPC_STATUS
_DENIED = outcomes.CLIENT_ERRORS, NO_GRPC_STATUS
# Clients take a server without Watch as healthy, and fall back to the reflection of v1alpha.
_OPTIONAL_PATHS = grpc_health.WATCH, b"/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"


def record_metrics(exchange: Exchange, seconds: float) -> None:
    if exchange.reason == HANDED_BACK:
        return
    plan = exchange.plan
    endpoint = exchange.endpoint
    if endpoint is not None:
        evidence.record_end(exchange, endpoint)
        if plan.is_tunnel and seconds < open_streams.LONG_S:
            evidence.record_short_connection(exchange, endpoint)
    if plan.is_tunnel or seconds >= open_streams.LONG_S:
        open_streams.count_bytes(exchange)
    result = outcome_of(exchange, seconds)
    _add_to_series(plan.series, exchange, result, seconds)
    if plan.series.call.direction is Direction.INBOUND:
        if plan.grpc:
            methods = exchange.conn.manager.telemetry.recent.methods
            _add_to_series(_method_series(methods, exchange), exchange, result, seconds)
        elif plan.paths is not None:
            is_served = result is not Outcome.CLIENT_ERROR
            caller = plan.series.call.source
            block = exchange.block
            if series := plan.paths.series_for(caller, block.head.method, block.path(), is_served):
                _add_to_series(series, exchange, result, seconds)
    elif result.is_bad:
        tried = endpoint or exchange.details.waited_for
        if tried and not exchange.details.is_drained:
            tried.count_failure()
    elif plan.is_tunnel and exchange.reason == DENIED.reason and endpoint and not exchange.details.is_cut:
        log_denial(exchange.conn.manager.telemetry, plan.series.call.source, endpoint.pool.series.destination)


def statuses_of(exchange: Exchange) -> tuple[int, int]:
    http_status = exchange.http_status
    grpc_status = exchange.grpc_status
    is_grpc = exchange.plan.grpc
    if exchange.details.is_cut and not (is_grpc and grpc_status in FAILED):
        return _DENIED if exchange.reason == DENIED.reason else _CUT_OFF
    if exchange.details.is_stalled and grpc_status == CANCELLED:
        return NO_STATUS_CLASS, CANCELLED
    if is_grpc and http_status == 200 and grpc_status == NO_GRPC_STATUS:  # the trailers are missing
        return _CUT_OFF
    return outcomes.class_of(http_status), grpc_status


def outcome_of(exchange: Exchange, seconds: float) -> Outcome:
    """Classifies the call. A TCP client never counts as having given up, as it cannot see our CONNECT."""
    if recount := _recount_of(exchange):
        return outcomes.outcome(*recount.reported)
    is_tcp = exchange.plan.is_tunnel and exchange.conn.is_tcp_tunnel(exchange)
    is_lost_hedge = exchange.details.is_lost_hedge
    return outcomes.outcome(*statuses_of(exchange), 0.0 if is_tcp or is_lost_hedge else seconds)


def _recount_of(exchange: Exchange) -> Recount | None:
    if exchange.grpc_status == OPTIONAL_METHOD.sent and exchange.block.path() in _OPTIONAL_PATHS:
        recount = OPTIONAL_METHOD
    elif is_cancelled_by_server(exchange) and not exchange.block.path().startswith(grpc_health.PATH_PREFIX):
        recount = SERVER_CANCELLED  # not for health, because a drain ends each Watch in this way
    else:
        return None
    is_delivered = statuses_of(exchange) == (outcomes.class_of(200), recount.sent)
    return recount if is_delivered and exchange.plan.grpc and not exchange.reason else None


def display_grpc_status(exchange: Exchange) -> int:
    """Returns the gRPC status to display. A non-gRPC call has one only if its response did (gRPC-Web)."""
    is_ours = exchange.grpc_status == CANCELLED or exchange.details.is_cut
    return NO_GRPC_STATUS if is_ours and not exchange.plan.grpc else exchange.grpc_status


def _add_to_series(series: Series, exchange: Exchange, result: Outcome, seconds: float) -> None:
    status_class, grpc_status = statuses_of(exchange)
    series.ended[OUTCOME[status_class * 100] + grpc_status] += 1
    series.fine[bisect_left(FINE_BOUNDS_S, seconds)] += 1
    series.sum_s += seconds
    recount = _recount_of(exchange)
    if reason := recount.name if recount else exchange.reason:
        series.reasons[reason] = series.reasons.get(reason, 0) + 1
    if grpc_status == CANCELLED:
        series.given_up += result is Outcome.GIVEN_UP
        if not exchange.plan.grpc:
            name = CLASSES[status_class]
            series.cancelled_http[name] = series.cancelled_http.get(name, 0) + 1


def _method_series(methods: MethodStats, exchange: Exchange) -> Series:
    """Returns the metric series for the request's caller and gRPC method.

    A caller that the intentions deny altogether cannot create a series for a new method name.
    """
    path = exchange.block.path()
    plan = exchange.plan
    verdict = exchange.conn.verdict
    caller = plan.series.call.source
    if open_streams.proves_method(exchange) and (proven := methods.confirm_method(caller, path)):
        plan.method = proven
        plan.ok_status = OK
        return proven
    return methods.series_for(caller, path, may_add=verdict is not None and verdict.allowed)
