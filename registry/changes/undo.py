"""Plans the way back from a change."""

from ..catalog.cross_table.entry_sets import Write, changed_by
from ..catalog.cross_table.entry_versions import version_of
from ..catalog.state import State
from ..catalog.tables.changes import CHANGES, REVISIONS, REVISIONS_BY_ENTRY, Revision, owner_of
from ..config_entries.canary import ServiceCanary
from ..config_entries.ingress_gateways import InlineCertificate
from ..config_entries.kinds import decoded
from ..errors import Conflict, InvalidCommand
from ..measurements.flows import Steps
from .plan import Plan, plan_of


def is_final(revision: Revision) -> bool:
    """Whether an undo leaves the entry as it is, because the history keeps no private keys."""
    return revision.kind == InlineCertificate.KIND and bool(revision.before)


def undo_plan(state: State, number: int) -> Steps[Plan]:
    """Raises Conflict if a later change would be lost, and InvalidCommand for the start of a canary."""
    writes = []
    for it in state[REVISIONS].prefix((number,)):
        if it.kind == ServiceCanary.KIND:
            raise InvalidCommand("an undo does not move a canary; use `weft canary abort` or `rollback`")
        if not is_final(it):
            writes.append(_restoring(state, it))
        yield
    return (yield from plan_of(state, writes, is_undo=True))


def _restoring(state: State, it: Revision) -> Write:
    if version_of(state, it.key) not in (it.after, it.before):
        *_, last = state[REVISIONS_BY_ENTRY].prefix(it.key)
        change = state[CHANGES].get((last.number,))
        assert change is not None  # the history drops a change together with its revisions
        raise Conflict(f"{changed_by(it.key, change)} since; undo that change first")
    owner = owner_of(state, it.key)
    entry = decoded(it.before) if it.before else None
    return Write(it.key, entry, it.before, it.owner_before if owner == it.owner_after else owner)
