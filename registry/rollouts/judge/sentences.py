"""Puts the findings on a canary or a config change into words, for the API, logs and histories. Sans-IO."""

from collections.abc import Sequence
from itertools import groupby

from weft.kernel.durations import format_duration
from weft.kernel.grpc_status import FAILED, STATUSES
from weft.kernel.outcomes import NO_GRPC_STATUS
from weft.protocol.automatic_steps import REQUESTS_MIN
from weft.protocol.findings import Doubt, Kind, RolloutFinding

from ...measurements.tally import status_bit

BEFORE = "before"
NO_DESTINATION = "the old destination has no healthy instance"
UNLESS_IT_RETURNS = "unless it returns within ten minutes"
A_PERSON_MUST_DECIDE = "a person must decide"

_DOUBTS: dict[str, str] = {
    Doubt.NONE: "",
    Doubt.ONE_SIDE: ", but only one side reports it",
    Doubt.CALLER_STOPPED: ", but the caller may have stopped",
    Doubt.CHANCE: ", but the figures do not prove harm",
    Doubt.FEW_CALLS: ", but too few calls were counted to be sure",
    Doubt.TRAFFIC: ", but the traffic itself may have changed",
}


def describe_all(findings: Sequence[RolloutFinding], *, is_undone: bool) -> str:
    """Findings in a row with the same doubt state it once."""
    runs = groupby(findings, key=lambda finding: finding.doubt)
    parts = ["; ".join(map(describe, run)) + _DOUBTS.get(doubt, _DOUBTS[Doubt.CHANCE]) for doubt, run in runs]
    if is_undone and findings[0].doubt:
        parts.append("--strict rolls back on unconfirmed harm too")
    return "; ".join(parts)


def describe(finding: RolloutFinding, before: str = BEFORE) -> str:
    """`before` names the old calls at the end of a comparison."""
    text = _describe(finding, before)
    return f"{finding.operation}: {text}" if finding.operation and finding.kind != Kind.DENIED else text


def _describe(finding: RolloutFinding, before: str) -> str:
    kind, bad, calls, old_bad, old_calls, *_ = finding
    edges = f"{finding.edges:,} edge{'' if finding.edges == 1 else 's'}"
    match kind:
        case Kind.FAILED | Kind.REJECTED | Kind.UNANSWERED | Kind.ABANDONED | Kind.REDIRECTED | Kind.SLOW:
            return _describe_shares(finding, before)
        case Kind.INJECTED:
            return f"{bad:,} failures were injected, as by an experiment (see: weft chaos list --all)"
        case Kind.WAITING:
            return f"calls wait unanswered: {bad} now, {old_bad} {before}"
        case Kind.OPEN:
            return f"calls stay open: {bad} now, {old_bad} {before}"
        case Kind.UNDELIVERED:
            return f"{bad:,} of {calls:,} calls did not reach it"
        case Kind.DENIED:
            were = "1 call was" if bad == 1 else f"{bad:,} calls were"
            first = f", first for {finding.operation}" if finding.operation else ""
            return f"{were} denied{first}, although such calls succeeded before the change"
        case Kind.MISSING | Kind.CLOSED | Kind.UNEXPORTED:
            return f"successes fell from {old_calls:,} to {calls:,} a minute{_cause_of_loss(finding)}"
        case Kind.UNUSUAL:
            return f"about {bad:,} more calls than usual failed, or were refused or redirected"
        case Kind.UNPARSED:
            return f"no new call succeeded, and the sidecar could not parse {bad:,} connections"
        case Kind.NO_WORSE:
            return f"{calls:,} calls on {edges} failed no more often than before"
        case Kind.QUIET:
            return f"{edges} had too little traffic to judge"
        case Kind.TOO_LITTLE_TRAFFIC:
            needed = f"{REQUESTS_MIN} confirmed calls both before and after the change"
            return f"too little traffic to judge: no affected pair of services had {needed}"
        case Kind.NO_BASELINE:
            return "the leader had not yet measured the calls before the change"
        case Kind.REPORTS_LOST:
            return "measurements were lost"
        case Kind.NO_DESTINATION:
            return f"the routing stays, as {NO_DESTINATION}; {UNLESS_IT_RETURNS}, {A_PERSON_MUST_DECIDE}"
        case Kind.PUT_BACK:
            return f"the routing was put back after the undo, as {worse_at(finding)}; {A_PERSON_MUST_DECIDE}"
        case Kind.TAKEN_BACK:
            return f"before the step, {finding.old_bad:,} of {finding.old_calls:,} calls were bad"
        case Kind.NO_WAY_BACK:
            return (
                f"after the undo, {worse_at(finding)}, and the routing cannot go back; {A_PERSON_MUST_DECIDE}"
            )
    return kind


def _describe_shares(finding: RolloutFinding, before: str) -> str:
    words = bad_call_words(finding)
    if finding.operation:
        old = f"{finding.old_bad:,} of {finding.old_calls:,}" if finding.old_calls else "no calls"
    else:
        refused = "were refused or " if finding.kind == Kind.REJECTED and before == BEFORE else ""
        words = f"{refused}{words} ({finding.bad / max(1, finding.calls):.1%})"
        old = f"{finding.old_bad / finding.old_calls:.1%}" if finding.old_calls else "no calls"
    most = "at most " if finding.kind == Kind.SLOW and not finding.operation else ""
    where = " on the whole edge" if finding.old_is_edge else ""
    return f"{finding.bad:,} of {finding.calls:,} calls {words}, against {most}{old}{where} {before}"


def bad_call_words(finding: RolloutFinding) -> str:
    """Says what happened to the bad calls, such as "failed with INTERNAL"."""
    codes = [code for code in range(len(STATUSES)) if finding.statuses & status_bit(code)]
    if finding.kind == Kind.SLOW:
        return f"took longer than {format_latency(finding.slow_above_us / 1e6)}"
    if finding.kind == Kind.UNANSWERED:
        return "got no answer" if finding.operation else "were cancelled unanswered"
    if finding.kind == Kind.ABANDONED:
        return "were cancelled after their response had begun"
    if finding.kind == Kind.REDIRECTED:
        return "were redirected"
    if finding.kind == Kind.FAILED:
        names = [STATUSES[code] for code in codes if code in FAILED]
        return f"failed with {' or '.join(names)}" if names and finding.operation else "failed"
    names = [STATUSES[code] for code in codes if code not in FAILED]
    if not names or finding.statuses & status_bit(NO_GRPC_STATUS):
        names.append("a 4xx answer")
    return f"got {' or '.join(names)}"


def _cause_of_loss(finding: RolloutFinding) -> str:
    if finding.bad:
        return ", while more calls failed, or were refused or redirected"
    if finding.kind == Kind.CLOSED:
        return ", after their listener changed"
    return ", after their export ended" if finding.kind == Kind.UNEXPORTED else ""


def worse_at(finding: RolloutFinding) -> str:
    """Says how a step has made things worse."""
    after = finding.bad / max(1, finding.calls)
    before = finding.old_bad / max(1, finding.old_calls)
    return f"{after:.0%} of the calls failed with the old routing, against {before:.0%}"


def format_latency(seconds: float) -> str:
    return format_duration(round(seconds, 4 if seconds < 0.01 else 3))
