"""`/v1/mesh/history`: a time series of requests, failures and latency over the last hour."""

from functools import cache, partial

from weft.answers import traffic as answers

from ...acl.access import Access
from ...measurements.flows import Figures, LeftOut, Traffic
from ...measurements.history import HOUR_S, MINUTE_STEPS, STEP_S, Block, chunks_for_service
from ...observe.traffic import compute_in_slices
from ..changes.timeline import timeline_marks
from ..http import can_read
from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import Rights, Sees
from ..http.permission import IN_HANDLER
from ..http.respond import Reply
from ..http.route import at_leader
from .common_parameters import ONLY
from .traffic_view import (
    QUANTILES_NOTE,
    data_start_note,
    find_gaps,
    render_coverage,
    require_readable,
    to_rfc3339,
)

ROUTES = Routes("traffic")

# With more stored flows than this, the response has one point per minute. Unpacking this many takes 0.5 s.
FLOWS_MAX = 400_000
GAP_MIN_S = 0.01  # a gap that ends with a step must not spill into the next one by rounding


@ROUTES.add(
    "GET /v1/mesh/history",
    IN_HANDLER,
    answers.TrafficHistory,
    Rights("`service:read` on the service, or without one on some service"),
    Sees("the calls from and to the services that it may read"),
    ONLY,
    at_leader,
)
async def get_history(call: Call) -> Reply:
    """Read the calls of the last hour."""
    service = ONLY.of(call.query)
    may = call.caller.may
    if service:
        require_readable(call, service)
    elif not may.allows_any("service", Access.READ):
        raise call.caller.denied_error("service:read")
    aggregator = call.parts.server.aggregator
    now = aggregator.now()
    store = aggregator.store
    blocks = list(store.history.steps)
    step_s = STEP_S
    since_s, until_s = (blocks[0].since_s, blocks[-1].until_s) if blocks else (now, now)
    span = Traffic(since_s, until_s, until_s - since_s, LeftOut.combine(block.left_out for block in blocks))
    reads_all = may.allows_all("service", Access.READ)
    if reads_all and not service:
        totals = [block.total for block in blocks]
    else:
        if sum(chunk.size for block in blocks for chunk in chunks_for_service(block, service)) > FLOWS_MAX:
            blocks = store.history.minute_blocks()
            step_s = STEP_S * MINUTE_STEPS
        may_read = cache(partial(can_read.mesh_service, may))
        totals = await store.series((service, may), blocks, service, may_read)
    notes = (
        data_start_note(call) if now - aggregator.collecting_since_s < HOUR_S else "",
        "" if reads_all or service else "This counts only the calls of services that the token may read.",
        QUANTILES_NOTE,
    )
    points = [_render_point(call, *block_and_total) for block_and_total in zip(blocks, totals, strict=True)]
    events = await compute_in_slices(timeline_marks(call, service))
    coverage = render_coverage(call, span, *notes)
    return call.json(answers.TrafficHistory(**coverage, StepSeconds=step_s, Points=points, Marks=events))


def _render_point(call: Call, block: Block, figures: Figures) -> answers.Point:
    gaps = find_gaps(call.parts.server.aggregator, block.since_s, block.until_s)
    return {
        "Time": to_rfc3339(call, block.since_s),
        "Incomplete": block.left_out.lost > 0 or any(gap.until_s - gap.since_s > GAP_MIN_S for gap in gaps),
        "Requests": figures.requests,
        "Errors": figures.errors,
        "GivenUp": figures.given_up,
        "Refused": figures.refused,
        "Ejections": figures.ejections,
        "Open": figures.open,
        "Waiting": figures.waiting,
        "P50Ms": figures.p50_us / 1000,
        "P99Ms": figures.p99_us / 1000,
    }
