"""The risks of a plan. Each is a warning, and a strict apply refuses it unless the request accepts it."""

from collections.abc import Iterable

from weft.answers import config as answers
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.change_risks import Risk

from ...catalog.tables.changes import Cause, Change
from ...changes.access.finding import Finding, Level, format_findings
from ...changes.drift import find_drift
from ...changes.plan import Plan
from ...changes.scope import Scope
from ...changes.warnings import PlanWarning
from ...observe.traffic import compute_in_slices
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


async def find_risks(
    call: Call, plan: Plan, proposal: Proposal, access: Iterable[Finding], blind: list[str]
) -> list[answers.Finding]:
    """Returns the plan's risks, such as overwriting another owner's entry or a change since the last apply.

    The list ends with the warnings about rules on gRPC methods, of which only some have a `Risk`.
    """
    risks: list[answers.Finding] = []
    if plan.revisions and not proposal.entries:
        text = f"the folder is empty, so this deletes all entries of {proposal.owner}"
        risks.append({"Text": text, "Risk": Risk.EMPTY})
    if blind:
        risks.append({"Text": unmeasured_warning(call.caller.may, blind), "Risk": Risk.BLIND})
    risks += (
        {"Text": finding, "Risk": Risk.LOST_GUARD} for finding in format_findings(access, Level.WARNING)
    )
    others = {
        revision.key: revision.owner_before
        for revision in plan.revisions
        if revision.owner_before not in ("", proposal.owner)
    }
    for key, owner in others.items():
        text = f"belongs to {owner}, whose next apply overwrites it"
        risks.append(PlanWarning(key, "", text).document | {"Risk": Risk.TAKEOVER})
    drifted = await compute_in_slices(find_drift(plan, proposal.owner)) if proposal.is_folder else ()
    for key, change in drifted:
        text = f"has changed since the last apply, and this overwrites {_describe_change(change)}"
        risks.append(PlanWarning(key, "", text).document | {"Risk": Risk.DRIFT})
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
