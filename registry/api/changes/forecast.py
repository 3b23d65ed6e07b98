"""Predicts the effect of planned config entries on live traffic, for `/v1/mesh/plan`, an apply or an undo.

The forecast has warnings, the calls that the change affects, and what is unknown.
"""

from collections.abc import Iterable, Iterator
from functools import partial

from weft.answers import config
from weft.answers import intentions as answers
from weft.kernel.steps import Steps
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.changes import PROBLEMS_MAX
from weft.protocol.dead_ends import describe_dead_end
from weft.protocol.peers import split_qualified

from ...acl.access import Access
from ...changes import warnings
from ...changes.access.finding import AccessFinding, Level, States, format_findings
from ...changes.access.streams import MAY_BE_HTTP, measured_stream_findings
from ...changes.certificates import uncovered_hosts
from ...changes.impact import Impact, assess_impact, loses_plaintext
from ...changes.plan import Plan
from ...config_entries.service_intentions import INTENTION_KINDS
from ...measurements.flows import Flow, Traffic
from ...measurements.history import HOUR_S
from ...measurements.preview import NO_CUTS, Effect
from ...measurements.report_interval import period_s
from ...measurements.window import SPAN_S
from ...observe.traffic import compute_in_slices
from ...rollouts.watch.baseline import RecentTraffic, baseline_wait_s
from .. import review
from ..connect import previews
from ..connect.warnings import PROXIES_MAX, visible_findings, xds_gap_warnings, xds_proxies
from ..http import can_read
from ..http.handling import Call
from ..mesh import dead_ends
from ..mesh.intention_preview import render_effect
from ..mesh.traffic_view import data_start_note, render_coverage
from .methods import denial_warnings, render_matches
from .proposal import Proposal
from .risks import edit_risks, overwrite_risks, unmeasured_services
from .views import caller_name, visible_effects, visible_source

FLOWS_SHOWN = 100
_EFFECTS = {
    "deny": "would be denied",
    "allow": "would no longer be denied",
    "permissions": "would depend on permissions",
    "touched": "would follow the new entries",
}


async def _traffic_over(call: Call, plan: Plan, span_s: float) -> Traffic:
    traffic = (await call.parts.server.aggregator.recent_traffic(span_s, period_s(plan.before))).traffic
    assert traffic is not None  # only a time in the past can be missing
    return traffic


async def plan_findings(call: Call, plan: Plan, hour: Traffic | None = None) -> list[AccessFinding]:
    """Returns the findings on how the plan changes access, as far as the token may read them.

    `hour` is the last hour's traffic. Without it, the traffic is read only if callers could newly forge
    x-forwarded-client-cert at a port that may serve HTTP.
    """
    states = States(plan.before, plan.after)
    keys = [edit.key for edit in plan.edits]
    may = call.caller.may
    findings = await visible_findings(call, states, keys)
    if hour is None and any(finding.text == MAY_BE_HTTP for finding in findings):
        hour = await _traffic_over(call, plan, HOUR_S)
    measured = await compute_in_slices(measured_stream_findings(states, keys, hour.flows if hour else ()))
    return findings + [
        finding
        for finding in measured
        if can_read.mesh_service(may, finding.service) and may.allows_intention(finding.service, Access.READ)
    ]


async def measure_impact(call: Call, plan: Plan) -> tuple[RecentTraffic, Impact]:
    aggregator = call.parts.server.aggregator

    complete_s = aggregator.now() - aggregator.complete_since_s
    minute = await _traffic_over(call, plan, SPAN_S)
    hour = await _traffic_over(call, plan, HOUR_S)
    recent = RecentTraffic(minute, hour, call.parts.writer.now_ms(), complete_s)
    open_calls = aggregator.store.open_calls()
    impact = await compute_in_slices(assess_impact(plan, recent.hour, open_calls, call.parts.default_allow))
    return recent, impact


async def forecast(call: Call, plan: Plan, proposal: Proposal | None) -> config.Forecast:
    """An undo has no `proposal`."""
    if not plan.revisions:
        return {"Warnings": [], "Traffic": [], "Notes": []}
    recent, reach = await measure_impact(call, plan)
    others = await xds_proxies(call)
    states = States(plan.before, plan.after)
    access = await plan_findings(call, plan, recent.hour)
    warnings = await overwrite_risks(call, plan, proposal) if proposal else []
    warnings += await edit_risks(call, plan, access, await unmeasured_services(call, reach.scope))
    warnings += [{"Text": text} for text in format_findings(access, Level.STRICTER)]
    warnings += await compute_in_slices(_collect_warnings(call, plan, reach, recent))
    warnings += [{"Text": text} for text in await compute_in_slices(xds_gap_warnings(call, states, others))]
    decided = {effect[:2] for effect in reach.effects}
    touched = (
        Effect(*flow[:2], flow.figures.requests, "touched", flow.figures.open)
        for flow in reach.flows
        if flow[:2] not in decided
    )
    flows = await compute_in_slices(visible_effects(call.caller.may, touched))
    effects = await compute_in_slices(visible_effects(call.caller.may, reach.effects)) + flows[:FLOWS_SHOWN]
    matches, method_notes = await compute_in_slices(render_matches(call, plan))
    own_notes = _coverage_notes(call, effects, has_others=bool(others), has_matches=bool(matches))
    notes = render_coverage(call, recent.hour, *own_notes, *method_notes)["Notes"]
    keys = [edit.key for edit in plan.edits]
    on_access = review.render_effect(call, await review.effect_of_entries(call, states, keys))
    notes[:0] = (f"{text[0].upper()}{text[1:]}." for text in (*on_access["Grants"], *on_access["Takes"]))
    if len(flows) > FLOWS_SHOWN:
        notes.append(f"{len(flows) - FLOWS_SHOWN:,} edges with less traffic are affected too.")
    if len(warnings) > PROBLEMS_MAX:
        notes.append(f"{len(warnings) - PROBLEMS_MAX:,} more warnings are left out.")
    if len(others) > PROXIES_MAX:
        notes.append(f"The plan checks only {PROXIES_MAX} services with Envoy or proxyless gRPC.")
    uncut = {service for service, _ in others}
    traffic = [_describe_effect(effect, cuts=effect.destination not in uncut) for effect in effects]
    shown: config.Forecast = {
        "Preview": review.render_preview(await previews.of_entries(call, states, keys)),
        "Effect": on_access,
        "Warnings": warnings[:PROBLEMS_MAX],
        "Traffic": traffic,
        "Matches": matches,
        "Notes": notes,
    }
    if wait_s := baseline_wait_s(plan.before, recent):
        shown["BaselineInS"] = wait_s
    return shown


def _collect_warnings(
    call: Call, plan: Plan, reach: Impact, recent: RecentTraffic
) -> Steps[list[config.Finding]]:
    keep = call.read_filter.filter
    allow = call.parts.default_allow
    ends = yield from warnings.new_dead_ends(plan, reach.scope, allow)
    texts = [
        describe_dead_end(*end[:4], ", ".join(keep(end.callers, can_read.mesh_service)), end.port)
        for end in sorted(keep(ends, dead_ends.is_readable), key=lambda dead_end: not dead_end.fails_calls)
        if can_read.mesh_service(call.caller.may, end.service)
    ]
    texts[:0] = (
        f"{source} → {seen_call.destination} would be denied; "
        f"its last call was on {rfc3339_ms(seen_call.last_ms)[:10]}"
        for seen_call in reach.rare
        if (
            source := visible_source(
                call.caller.may, Effect(seen_call.source, seen_call.destination, 0, "deny", 0)
            )
        )
    )
    denied = yield from visible_effects(call.caller.may, reach.denied)
    text = "this denies callers of the last hour:"
    cut = (
        AccessFinding(Level.STRICTER, text, f"{effect.source} → {effect.destination}") for effect in denied
    )
    texts[:0] = format_findings(cut, Level.STRICTER)
    texts[:0] = format_findings((yield from _cut_plaintext_callers(call, plan, reach.flows)), Level.STRICTER)
    ruled = {edit.name for edit in plan.edits if edit.kind in INTENTION_KINDS}
    texts += yield from denial_warnings(call, (plan.before, plan.after), reach.scope.called | ruled)
    found = yield from warnings.offline_warnings(plan)
    for flow in reach.flows:
        ports = ", ".join(map(str, sorted(reach.scope.closed.get((flow.source, flow.destination), ()))))
        if ports and (source := caller_name(call.caller.may, flow.source, flow.destination)):
            texts.append(
                f"this closes port {ports} for {source} → {flow.destination}, which had calls in the last "
                f"hour"
            )
        peer = split_qualified(flow.source)[1]
        names = ", ".join(
            keep(reach.scope.unexported.get((peer, flow.destination), ()), can_read.mesh_service)
        )
        if names and (source := caller_name(call.caller.may, flow.source, flow.destination)):
            texts.append(
                f"this ends the export of {names} for {source} → {flow.destination}, which had calls in the "
                f"last hour"
            )
    if call.caller.may.allows("mesh", "", Access.READ):
        for key, hosts in uncovered_hosts(plan, recent.now_ms):
            found += (
                warnings.PlanWarning(key, "", f"{host} would have no valid certificate") for host in hosts
            )
            yield
    may_read = partial(can_read.mesh_service, call.caller.may)
    found += yield from warnings.live_warnings(plan, recent.minute, may_read)
    return [*(config.Finding(Text=message) for message in texts), *(warning.document for warning in found)]


def _cut_plaintext_callers(call: Call, plan: Plan, flows: Iterable[Flow]) -> Steps[list[AccessFinding]]:
    text = "this cuts off plaintext callers of the last hour:"
    findings = []
    for flow in flows:
        pair = flow.source, flow.destination
        if loses_plaintext(plan, *pair) and (source := caller_name(call.caller.may, *pair)):
            findings.append(AccessFinding(Level.STRICTER, text, f"{source} → {flow.destination}"))
        yield
    return findings


def _describe_effect(effect: Effect, *, cuts: bool) -> answers.Effect:
    calls, kept = (
        f"{n:,} {noun}{'s' * (n != 1)}" if n else ""
        for n, noun in ((effect.requests, "call"), (effect.open, "open connection"))
    )
    if effect.action == "touched":
        text = f"{calls or 'new calls'} {_EFFECTS[effect.action]}" + (
            kept and f"; {kept} would keep the old route"
        )
    elif kept and not cuts:
        text = f"{calls or 'new calls'} {_EFFECTS[effect.action]}; {kept} may stay: {NO_CUTS}"
    else:
        text = f"{' and '.join(filter(None, (calls, kept)))} {_EFFECTS[effect.action]}"
    return {**render_effect(effect), "Text": f"{effect.source} → {effect.destination}: {text}"}


def _coverage_notes(
    call: Call, effects: list[Effect], *, has_others: bool, has_matches: bool
) -> Iterator[str]:
    aggregator = call.parts.server.aggregator
    if aggregator.now() - aggregator.collecting_since_s < HOUR_S:
        yield data_start_note(call)
    if not call.caller.may.allows_all("service", Access.READ):
        yield "This counts only the calls that the token may read."
    if has_matches:
        yield "The record has gRPC methods, but no other paths, headers or ports."
    elif any(effect.action in ("touched", "permissions") for effect in effects):
        yield "The metrics have no paths or headers, so the plan cannot tell which calls match a rule."
    if has_others:
        yield "Envoy and proxyless gRPC report no calls, so calls between two of them are missing."
