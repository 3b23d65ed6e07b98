"""`/v1/mesh/changes`, `/v1/mesh/change/:number` and `/v1/mesh/undo/:number`.

A reader sees only the entries that it may read, and only the changes that have such an entry.
"""

from collections.abc import Callable
from functools import partial

from weft.answers import config as answers

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.caller import PermissionDenied
from ...catalog.cross_table.entry_sets import apply_entries
from ...catalog.state import State
from ...catalog.tables.changes import CHANGES, REVISIONS, Change, Revision
from ...changes.plan import Plan
from ...errors import CommandRefused, Conflict
from ...measurements.flows import Steps
from ...observe.traffic import compute_in_slices
from ...rollouts.judge.sentences import NO_DESTINATION
from ...rollouts.watch.undo import is_irreversible, undo_plan
from ..connect import warnings
from ..connect.config import parse_kind_name
from ..connect.config_permission import may_access, require_access, require_write
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.respond import Reply
from . import views
from .proposal import redact_refusal
from .way_back import require_destination

LIMIT_DEFAULT = 100


async def list_all(call: Call) -> Reply:
    """Lists the changes of config entries, the newest first. `kind` and `name` select entries."""
    (kind, _) = parse_kind_name(call.query.text("kind"))
    name = call.query.text("name")
    limit = call.query.text("limit") or str(LIMIT_DEFAULT)
    if not _is_number(limit):
        raise BadRequest("limit: must be a number")
    found = recent_changes(
        call, int(limit), lambda revision: kind in ("", revision.kind) and name in ("", revision.name)
    )
    return call.json(await compute_in_slices(found))


def recent_changes(
    call: Call, limit: int, wanted: Callable[[Revision], bool], since_ms: int = 0
) -> Steps[list[answers.Change]]:
    state = call.parts.log.view()
    rows = list[answers.Change]()
    for change in reversed(list(state[CHANGES].values())):
        if len(rows) >= limit or change.time_ms < since_ms:
            break
        if revisions := list(filter(wanted, (yield from _readable_revisions(call, state, change.number)))):
            rows.append(views.render_summary(state, call.caller.may, change, revisions))
    return rows


def _readable_revisions(call: Call, state: State, number: int) -> Steps[list[Revision]]:
    revisions = []
    for revision in state[REVISIONS].prefix((number,)):
        revisions += call.read_filter.filter(
            [revision], lambda may, row: may_access(may, *row.key, Access.READ)
        )
        yield
    return revisions


async def get_change(call: Call) -> Reply:
    state = call.parts.log.view()
    change, revisions = await _load_change(call, state)
    shown = views.render_summary(state, call.caller.may, change, revisions)
    if shown["Watch"] and change.number in call.parts.server.watches.way_back.unsettled():
        shown["Watch"]["Checking"] = True
    if not call.query.flag("brief"):
        shown["Entries"] = await compute_in_slices(views.render_diffs(revisions))
        shown["MayUndo"] = await compute_in_slices(_may_undo(call.caller.may, state, change))
        if shown["MayUndo"] and (why := await _undo_refusal(call, state, change)):
            shown["UndoRefusal"] = why
    return call.json(shown)


async def _undo_refusal(call: Call, state: State, change: Change) -> str:
    try:
        plan = await _plan_undo(call, state, change)
    except (CommandRefused, PermissionDenied) as refusal:
        return str(refusal)
    return "" if plan.revisions else "there is nothing left to restore"


async def _plan_undo(call: Call, state: State, change: Change) -> Plan:
    """Raises CommandRefused or PermissionDenied if the old entries cannot return."""
    plan = await compute_in_slices(undo_plan(state, change.number))
    if plan.refusals:
        raise Conflict(f"the old entries are no longer valid: {redact_refusal(call, plan.refusals[0]).error}")
    for write in plan.writes.values():
        if write.entry:
            require_write(call.caller, write.entry)
    return plan


async def undo(call: Call) -> Reply:
    """Reverts a change of config entries atomically. Returns the new change's `Number`, or 0 if none differs.

    `Kept` names the certificates that are not reverted, because their old keys are gone.
    The old destinations of calls need a healthy instance, unless the body has `"Force": true`.
    """
    is_forced = bool(call.body) and call.parse_body(lambda fields: fields.boolean("Force"))
    state = call.parts.log.view()
    change, revisions = await _load_change(call, state)
    if not await compute_in_slices(_may_undo(call.caller.may, state, change)):
        for revision in revisions:
            require_access(call.caller, *revision.key, Access.WRITE)
        raise call.caller.denied_error("write", f"each entry of change {change.number}")
    plan = await _plan_undo(call, state, change)
    number = 0
    if plan.revisions:
        if not is_forced:
            await require_destination(call, plan, NO_DESTINATION, "use --force")
        body = plan.command()
        body.undoes = change.number
        done = await call.parts.writer.propose(partial(apply_entries, body=body))
        number = int(done.value or 0)
    kept = [views.render_entry(revision) for revision in revisions if is_irreversible(state, revision)]
    return call.json(answers.Undone(Number=number, Kept=kept), await warnings.plan_warnings(call, plan))


def _may_undo(rights: Authorizer, state: State, change: Change) -> Steps[bool]:
    for revision in state[REVISIONS].prefix((change.number,)):
        if not may_access(rights, *revision.key, Access.WRITE):
            return False
        yield
    return True


async def _load_change(call: Call, state: State) -> tuple[Change, list[Revision]]:
    if not _is_number(call.name):
        raise BadRequest("the change ID must be a number")
    number = int(call.name)
    change = state[CHANGES].get((number,))
    revisions = await compute_in_slices(_readable_revisions(call, state, number))
    if change is None:
        raise NotFound(f"the history has no change {number}")
    if not revisions:
        raise call.caller.denied_error("read", f"the entries of change {number}")
    return change, revisions


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) < 19
