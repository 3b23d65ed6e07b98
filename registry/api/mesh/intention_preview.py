"""`/v1/mesh/intention-preview`: what a change to an intention would have done in the last hour."""

from typing import Annotated

from weft.answers import Schema
from weft.answers import intentions as answers

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...catalog.tables.intentions import SERVICE_INTENTIONS
from ...changes.access.finding import Level, States, format_findings
from ...measurements.history import HOUR_S, STEP_S
from ...measurements.preview import ACTIONS, NO_CUTS, Change, Effect, apply_change, predict_effects, summary
from ...observe.traffic import compute_in_slices
from .. import review
from ..changes.views import visible_effects, visible_source
from ..connect import previews
from ..connect.intention_requests import DESTINATION, SOURCE
from ..connect.intentions import MAY_READ
from ..connect.warnings import visible_findings, xds_proxies
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import Sees
from ..http.parameters import Parameter
from ..http.permission import IN_HANDLER
from ..http.query import Query
from ..http.respond import Reply
from ..http.route import at_leader
from .traffic_view import data_start_note, render_coverage

ROUTES = Routes("intentions")
_ACTION = Parameter(
    "action", "The change.", Annotated[str, Schema(f"enum({','.join(ACTIONS)})")], Query.text, is_needed=True
)

EDGES_MAX = 100
BLIND_NOTES = (
    "Only Weft's sidecars report, so calls between Envoys or proxyless applications are missing.",
    "Calls from a peer count as the called sidecar reports them. A peer's intentions decide calls to it.",
)


@ROUTES.add(
    "GET /v1/mesh/intention-preview",
    IN_HANDLER,
    answers.IntentionPreview,
    MAY_READ,
    Sees("an edge with `service:read` on both services; with `service:write`, also hidden callers"),
    SOURCE,
    DESTINATION,
    _ACTION,
    at_leader,
    review.compares_once,
)
async def preview(call: Call) -> Reply:
    """Preview a change of an intention.

    It counts the calls of the last hour that the change would have decided otherwise.
    """
    change = Change(SOURCE.of(call.query), DESTINATION.of(call.query), _ACTION.of(call.query))
    call.caller.require_intention(change.destination, Access.READ)
    if not (change.source and change.destination and change.action in ACTIONS):
        raise BadRequest(f"source, destination and action are required; actions: {', '.join(ACTIONS)}")
    aggregator = call.parts.server.aggregator
    now = aggregator.now()
    totals, span = await aggregator.store.totals(now)
    state = call.parts.log.view()
    open_calls = aggregator.store.open_calls()
    after = apply_change(state, change)
    prediction = predict_effects(state, after, totals, open_calls, call.parts.default_allow)
    everything = await compute_in_slices(prediction)
    counted = call.read_filter.filter(everything, _is_counted)
    visible = await compute_in_slices(visible_effects(call.caller.may, counted))
    uncut = (
        {service for service, _ in await xds_proxies(call)}
        if any(effect.open for effect in visible)
        else set()
    )
    stay = any(effect.open and effect.destination in uncut for effect in visible)
    visible = [effect._replace(open=0) if effect.destination in uncut else effect for effect in visible]
    note = ""
    if span.span_s < HOUR_S - STEP_S:
        is_cut = span.since_s > aggregator.collecting_since_s
        note = f"The history holds only {span.span_s / 60:.0f} minutes." if is_cut else data_start_note(call)
    coverage = render_coverage(call, span, note)
    if not call.caller.may.allows_all("service", Access.READ):
        coverage["Notes"].append("This counts only the calls that the token may see.")
    states = States(state, after)
    keys = [(SERVICE_INTENTIONS, change.destination)]
    access = await visible_findings(call, states, keys)
    coverage["Notes"] += BLIND_NOTES
    shown: answers.IntentionPreview = {
        **coverage,
        "Preview": review.render_preview(await previews.of_intention(call, states, keys)),
        "Summary": summary(visible) + f" {NO_CUTS}." * stay,
        "Warnings": list(format_findings(access, Level.WARNING)),
        "WouldDeny": _count_requests(visible, "deny"),
        "WouldAllow": _count_requests(visible, "allow"),
        "Undecided": _count_requests(visible, "permissions"),
        "WouldCut": sum(effect.open for effect in visible),
        "Pairs": len(visible),
        "Edges": list(map(render_effect, visible[:EDGES_MAX])),
    }
    return call.json(shown)


def render_effect(effect: Effect) -> answers.Effect:
    return {
        "Source": effect.source,
        "Destination": effect.destination,
        "Requests": effect.requests,
        "Open": effect.open,
        "Effect": effect.action,
    }


def _count_requests(effects: list[Effect], action: str) -> int:
    return sum(effect.requests for effect in effects if effect.action == action)


def _is_counted(may: Authorizer, effect: Effect) -> bool:
    return bool(visible_source(may, effect))
