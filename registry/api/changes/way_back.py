"""Refuses a manual canary rollback or config undo that would send calls where they cannot be served."""

from collections.abc import Sequence

from weft.kernel.codes import Code
from weft.protocol.findings import Kind, RolloutFinding

from ...changes.access.compare import access_changes
from ...changes.access.finding import Level
from ...changes.plan import Plan
from ...errors import Conflict
from ...observe.traffic import compute_in_slices
from ...rollouts.way_back.destinations import Destination, find_move
from ...rollouts.way_back.runner import can_serve
from ..http.handling import Call

_WAS_WORSE = "callers fared worse when the leader went back there"


async def require_destination(
    call: Call,
    plan: Plan,
    problem: str,
    remedy: str,
    findings: Sequence[RolloutFinding],
    *needed: Destination,
) -> None:
    """Raises Conflict, unless the plan takes access away or restores a guard, which must never wait.

    `findings` are those of the leader's own attempt, if it has made one. A route that leads nowhere either
    way holds up nothing, but the `needed` places must serve in any case.
    """
    move = await compute_in_slices(find_move(plan.before, plan.after, plan.writes, None))
    if not await can_serve(plan.after, {*move.destinations, *needed}, call.parts.server.proxies):
        remedy = f"start one, or {remedy}"
    elif findings and findings[-1].kind == Kind.PUT_BACK:
        problem = _WAS_WORSE
        remedy = f"repair the old destination, and then {remedy}"
    else:
        return
    reopened = access_changes(plan.after, plan.before, plan.writes, call.parts.default_allow)
    if all(finding.level is Level.STRICTER for finding in await compute_in_slices(reopened)):
        raise Conflict(f"{problem}: {remedy}").with_code(Code.NEEDS_OVERRIDE, option="Force", problem=problem)
