"""The risks of a plan. Each is a warning, for which an apply is refused unless it accepts the risk."""

from collections.abc import Iterable

from weft.answers import config as answers
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.change_risks import Risk

from ...catalog.tables.changes import Cause, Change
from ...changes.access.finding import Finding, Level, States, format_findings
from ...changes.drift import find_overwrites
from ...changes.plan import Plan
from ...changes.scope import Scope
from ...changes.warnings import PlanWarning
from ...observe.traffic import compute_in_slices
from ..connect.warnings import visible_findings
from ..http.handling import Call
from .methods import rule_warnings
from .proposal import Proposal
from .views import unmeasured_warning


async def unmeasured_services(call: Call, scope: Scope) -> list[str]:
    connected, _ = await call.parts.server.proxies.list_all()
    return sorted(
        scope.reconfigured
        & {connection.proxy.service for connection in connected if connection.proxy.data_plane}
    )


async def overwrite_risks(call: Call, plan: Plan, proposal: Proposal) -> list[answers.Finding]:
    """Returns the risks that any apply of a folder refuses: it would undo what its author has not edited."""
    risks: list[answers.Finding] = []
    if plan.revisions and not proposal.entries:
        text = f"the folder is empty, so this deletes all entries of {proposal.owner}"
        risks.append({"Text": text, "Risk": Risk.EMPTY})
    for revision in plan.revisions:
        if revision.owner_before not in ("", proposal.owner):
            text = f"belongs to {revision.owner_before}, who applies it from a folder"
            risks.append(PlanWarning(revision.key, "", text).document | {"Risk": Risk.TAKEOVER})
    if not proposal.is_folder:
        return risks
    drifts, unrecorded = await compute_in_slices(find_overwrites(plan, proposal.owner))
    for key, change in drifts:
        text = f"has changed outside this folder, and this overwrites {_describe_change(change)}"
        risks.append(PlanWarning(key, "", text).document | {"Risk": Risk.DRIFT})
    if unrecorded:
        findings = await visible_findings(call, States(plan.before, plan.after), unrecorded)
        for lost in format_findings(findings, Level.WARNING):
            text = f"in an entry that this folder has never applied, {lost}"
            risks.append({"Text": text, "Risk": Risk.DRIFT})
    return risks


async def edit_risks(
    call: Call, plan: Plan, access: Iterable[Finding], blind: list[str]
) -> list[answers.Finding]:
    """Returns the risks of deliberate edits, which only a strict apply refuses.

    The list ends with the warnings about rules on gRPC methods, of which only some have a `Risk`.
    """
    risks: list[answers.Finding] = []
    if blind:
        risks.append({"Text": unmeasured_warning(call.caller.may, blind), "Risk": Risk.BLIND})
    risks += (
        {"Text": finding, "Risk": Risk.LOST_GUARD} for finding in format_findings(access, Level.WARNING)
    )
    of_rules = await compute_in_slices(rule_warnings(call, (plan.before, plan.after), plan.edited_entries))
    return risks + sorted(of_rules, key=lambda risk: "Risk" not in risk)


def _describe_change(change: Change | None) -> str:
    if change is None:
        return "a change that is not in the history"
    who = change.actor or (change.accessor_id and f"token {change.accessor_id}")
    if change.cause == Cause.CANARY:
        who = "a canary"
    text = f"change {change.number} of {rfc3339_ms(change.time_ms)[:19]}Z" + (who and f" by {who}")
    return (
        text + f", the undo of {change.undoes}" * bool(change.undoes) + (change.note and f" ({change.note})")
    )
