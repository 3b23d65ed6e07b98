"""Finds the risks of a planned config change, such as overwriting an entry that somebody else has edited.

Each is a warning, for which `/v1/mesh/apply` is refused unless it accepts the risk.
"""

from collections.abc import Iterable

from weft.answers import config as answers
from weft.kernel.timestamps import rfc3339_ms
from weft.protocol.changes import Risk
from weft.protocol.overrides import override_id

from ...catalog.tables.changes import Cause, Change, owner_of
from ...changes.access.compare import entry_gains
from ...changes.access.finding import AccessFinding, Level, States, format_findings, weakenings
from ...changes.drift import find_overwrites
from ...changes.plan import Plan
from ...changes.scope import Scope
from ...changes.warnings import PlanWarning
from ...discovery_chain.chain import EntryKey
from ...observe.traffic import compute_in_slices
from .. import review
from ..connect.unapplied_limits import unapplied_limits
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
    """Returns the risks that any apply of a folder refuses: it would not do what its author thinks."""
    risks: list[answers.Finding] = []
    pruned = _prunes_all(plan, proposal.owner)
    if pruned:
        why = "has none of them" if proposal.entries else "is empty"
        text = f"this deletes all entries of {proposal.owner}, because the folder {why}"
        risks.append({"Text": text, "Risk": Risk.EMPTY})
    for revision in plan.revisions:
        if revision.owner_before not in ("", proposal.owner):
            text = f"belongs to {revision.owner_before}, who applies it from a folder"
            risks.append(PlanWarning(revision.key, "", text).document | {"Risk": Risk.TAKEOVER})
    unapplied = await unapplied_limits(
        call, States(plan.before, plan.after), [edit.key for edit in plan.edits]
    )
    risks += (
        {"Text": text, "Risk": Risk.UNSEEN}
        for text in format_findings(review.visible(call, unapplied), *Level)
    )
    if not proposal.is_folder:
        return risks
    drifts, unrecorded = await compute_in_slices(find_overwrites(plan, proposal.owner))
    for key, change in drifts:
        text = f"has changed outside this folder, and this overwrites {_describe_change(change)}"
        risks.append(PlanWarning(key, "", text).document | {"Risk": Risk.DRIFT})
    changed_by_others = [*(drift.key for drift in drifts), *(pruned if proposal.entries else ())]
    unseen = await _unseen_gains(call, plan, changed_by_others, unrecorded)
    for lifted in format_findings(review.visible(call, unseen), *Level):
        risks.append({"Text": f"against what somebody else has written, {lifted}", "Risk": Risk.UNSEEN})
    return risks


def _prunes_all(plan: Plan, owner: str) -> list[EntryKey]:
    """Returns the owner's entries if the plan keeps none, as when the owner has another folder."""
    own = {key: write for key, write in plan.writes.items() if owner and owner_of(plan.before, key) == owner}
    return [] if any(write.entry for write in own.values()) else list(own)


async def _unseen_gains(
    call: Call, plan: Plan, changed_by_others: list[EntryKey], unrecorded: list[EntryKey]
) -> list[AccessFinding]:
    """Any gain counts where somebody else has had the last word, and elsewhere only a lifted restriction."""
    states = States(plan.before, plan.after)
    findings = await review.compare_entries(call, states, [edit.key for edit in plan.edits])
    unseen = [finding for finding in findings if finding.lifts and finding.lifts not in plan.writes]
    if unrecorded:
        unseen += weakenings(
            await compute_in_slices(entry_gains(states, unrecorded, call.parts.default_allow))
        )
    if changed_by_others:
        gains = await compute_in_slices(entry_gains(states, changed_by_others, default_allow=False))
        unseen += (finding for finding in gains if finding.opposite)
    return unseen


async def plan_id(call: Call, plan: Plan) -> str:
    keys = [edit.key for edit in plan.edits]
    facts = await review.facts_of_entries(call, States(plan.before, plan.after), keys)
    return override_id([*facts, *((row.key, row.owner_before, row.owner_after) for row in plan.revisions)])


async def edit_risks(
    call: Call, plan: Plan, access: Iterable[AccessFinding], blind: list[str]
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
