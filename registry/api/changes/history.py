"""`/v1/mesh/changes`, `/v1/mesh/change/:number` and `/v1/mesh/undo/:number`.

A reader sees only the entries that it may read, and only the changes that have such an entry.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, TypedDict

from weft.answers import config as answers
from weft.answers.marks import MAY_BE_EMPTY
from weft.kernel.steps import Steps
from weft.protocol.findings import RolloutFinding

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.caller import PermissionDenied
from ...catalog.cross_table.entry_sets import apply_entries
from ...catalog.state import State
from ...catalog.tables.change_watches import CHANGE_WATCHES, Outcome
from ...catalog.tables.changes import CHANGES, REVISIONS, Change, Revision
from ...changes.access.finding import States
from ...changes.plan import Plan
from ...errors import CommandRefused, Conflict
from ...observe.traffic import compute_in_slices
from ...rollouts.judge.sentences import NO_DESTINATION
from ...rollouts.watch.undo import is_irreversible, undo_plan
from .. import review
from ..connect import previews, warnings
from ..connect.config import KIND, NAME, WRITES, parse_kind_name
from ..connect.config_permission import SEES_READABLE, may_access, require_access, require_write
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import BadRequest, NotFound
from ..http.handling import Call
from ..http.operation import NOT_FOUND, Rights, Status, Text
from ..http.parameters import Parameter
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.query import Query
from ..http.respond import Reply
from ..http.route import at_leader
from . import views
from .forecast import forecast
from .proposal import redact_refusal
from .way_back import require_destination

ROUTES = Routes("config")
LIMIT_DEFAULT = 100
_LIMIT = Parameter("limit", f"The most changes to list, {LIMIT_DEFAULT} by default.", int, Query.text)
_NUMBER = Parameter("number", "The change's `Number`.", int, Query.text)
_BRIEF = parameters.flag("brief", "Leave out the diff.")
_PLAN = parameters.flag("plan", "Add `UndoPlan`.")
_UndoConflict = Annotated[
    Text,
    "An entry has changed since, the old entries are no longer valid, or their destination cannot serve.",
]


@ROUTES.add(
    "GET /v1/mesh/changes",
    PER_ROW,
    Annotated[list[answers.Change], "The newest first."],
    SEES_READABLE,
    KIND,
    NAME,
    _LIMIT,
)
async def list_all(call: Call) -> Reply:
    """List changes."""
    (kind, _) = parse_kind_name(KIND.of(call.query))
    name = NAME.of(call.query)
    limit = _LIMIT.of(call.query) or str(LIMIT_DEFAULT)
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


@ROUTES.add(
    "GET /v1/mesh/change/{number}",
    IN_HANDLER,
    answers.Change,
    Rights("the right to read one of its entries, such as `service:read`"),
    SEES_READABLE,
    _NUMBER,
    _BRIEF,
    _PLAN,
    NOT_FOUND,
    at_leader,
)
async def get_change(call: Call) -> Reply:
    """Read a change with its diff."""
    state = call.parts.log.view()
    change, revisions = await _load_change(call, state)
    shown = views.render_summary(state, call.caller.may, change, revisions)
    if shown["Watch"] and change.number in call.parts.server.watches.way_back.unsettled():
        shown["Watch"]["Checking"] = True
    if not _BRIEF.of(call.query):
        shown["Entries"] = await compute_in_slices(views.render_diffs(revisions))
        shown["MayUndo"] = await compute_in_slices(_may_undo(call.caller.may, state, change))
        if shown["MayUndo"]:
            await _describe_undo(call, state, change, shown)
    return call.json(shown)


async def _describe_undo(call: Call, state: State, change: Change, shown: answers.Change) -> None:
    try:
        plan = await _plan_undo(call, state, change)
    except (CommandRefused, PermissionDenied) as refusal:
        shown["UndoRefusal"] = str(refusal)
        return
    if not plan.revisions:
        shown["UndoRefusal"] = "there is nothing left to restore"
    elif _PLAN.of(call.query):
        expected = await forecast(call, plan, None)
        expected["Warnings"][:0] = ({"Text": text} for text in _harm_warnings(state, change))
        shown["UndoPlan"] = expected


def _harm_warnings(state: State, change: Change) -> list[str]:
    """Warns if `change` is a watch's undo, whose own undo brings the harm back."""
    watch = state[CHANGE_WATCHES].get((change.undoes,))
    if watch is None or watch.verdict.outcome != Outcome.UNDONE:
        return []
    return [f"this brings back change {change.undoes}, which its watch undid for doing harm"]


async def _plan_undo(call: Call, state: State, change: Change) -> Plan:
    """Raises CommandRefused or PermissionDenied if the old entries cannot return."""
    plan = await compute_in_slices(undo_plan(state, change.number))
    if plan.refusals:
        raise Conflict(f"the old entries are no longer valid: {redact_refusal(call, plan.refusals[0]).error}")
    for write in plan.writes.values():
        if write.entry:
            require_write(call.caller, write.entry)
    return plan


class UndoOptions(TypedDict):
    Force: Annotated[bool, "Undo even if the old destination is not known to serve."]


@ROUTES.add(
    "PUT /v1/mesh/undo/{number}",
    IN_HANDLER,
    answers.Undone,
    Rights("the rights to write all its entries, such as `service:write`"),
    _NUMBER,
    *WRITES,
    review.ACCEPT,
    review.SHOWN,
    NOT_FOUND,
    Status(409, _UndoConflict),
)
async def undo(call: Call, body: Annotated[UndoOptions, MAY_BE_EMPTY]) -> Reply:
    """Undo a change.

    It restores all entries or none.
    """
    state = call.parts.log.view()
    change, revisions = await _load_change(call, state)
    if not await compute_in_slices(_may_undo(call.caller.may, state, change)):
        for revision in revisions:
            require_access(call.caller, *revision.key, Access.WRITE)
        raise call.caller.denied_error("write", f"each entry of change {change.number}")
    plan = await _plan_undo(call, state, change)
    number = 0
    if plan.revisions:
        await previews.require_shown(call, States(plan.before, plan.after), [edit.key for edit in plan.edits])
        if not body["Force"]:
            await require_destination(
                call, plan, NO_DESTINATION, "use --force", _leaders_findings(state, change)
            )
        command = plan.command()
        command.undoes = change.number
        done = await call.parts.writer.propose(partial(apply_entries, body=command))
        number = int(done.value or 0)
    kept = [views.render_entry(revision) for revision in revisions if is_irreversible(state, revision)]
    header = await warnings.plan_warnings(call, plan, _harm_warnings(state, change) if number else [])
    await review.note_repeat(call, plan.writes)
    return call.json(answers.Undone(Number=number, Kept=kept), header)


def _leaders_findings(state: State, change: Change) -> Sequence[RolloutFinding]:
    """Returns what the watch has found of this change, or of the one that it has put back."""
    undone = state[CHANGES].get((change.undoes,))
    watch = state[CHANGE_WATCHES].get((undone.undoes if undone else change.number,))
    return watch.findings if watch else ()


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
