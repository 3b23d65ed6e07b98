"""Plans the writes that revert a change of config entries, for a manual or an automatic undo."""

from collections.abc import Container, Sequence
from dataclasses import replace

import orjson

from weft.kernel.steps import Steps

from ...catalog.cross_table.entry_sets import Write, describe_conflict
from ...catalog.cross_table.entry_versions import encode_version
from ...catalog.state import State
from ...catalog.tables.changes import CHANGES, REVISIONS, REVISIONS_BY_ENTRY, Revision, owner_of
from ...catalog.tables.retired_keys import RETIRED_KEYS
from ...changes.access.compare import access_changes
from ...changes.access.finding import Level
from ...changes.plan import Plan, build_plan
from ...config_entries.canary import ServiceCanary
from ...config_entries.ingress_gateways import InlineCertificate
from ...config_entries.kinds import decode_entry, encode_entry
from ...config_entries.schema import canonical_json
from ...config_entries.service_defaults import ProxyDefaults, ServiceDefaults
from ...discovery_chain.chain import EntryKey
from ...errors import Conflict, InvalidCommand
from ..way_back.destinations import ROUTING_KINDS


def is_irreversible(state: State, revision: Revision) -> bool:
    """Whether the revision is of an inline-certificate whose old key is gone, so that an undo skips it."""
    needs_key = revision.kind == InlineCertificate.KIND and bool(revision.before)
    return needs_key and (revision.number, *revision.key) not in state[RETIRED_KEYS]


_WITH_PROTOCOLS = ROUTING_KINDS | {ServiceDefaults.KIND, ProxyDefaults.KIND}


def undo_plan(state: State, number: int, kept: Container[EntryKey] = ()) -> Steps[Plan]:
    """Returns the plan that reverts config change `number`, except for the entries `kept`.

    Raises Conflict if a later change would be lost, and InvalidCommand for the start of a canary.
    """
    writes = []
    for revision in state[REVISIONS].prefix((number,)):
        if revision.kind == ServiceCanary.KIND:
            raise InvalidCommand("a canary cannot be undone; use `weft canary abort` or `rollback`")
        if revision.key not in kept and not is_irreversible(state, revision):
            writes.append(_build_undo_write(state, revision))
        yield
    return (yield from build_plan(state, writes, is_undo=True))


def put_back_plan(state: State, undone: Sequence[Revision], default_allow: bool) -> Steps[Plan | None]:
    """Returns the plan that puts back the routing that an undo has replaced. `state` is one after the undo.

    The defaults go back only if the routes need their protocol, or if the undo had no routes. There is no
    plan if one of these entries has changed again, or if it would take away a restored deny or guard.
    """
    for kinds in ROUTING_KINDS, _WITH_PROTOCOLS:
        edits = [edit for edit in undone if edit.kind in kinds and edit.before != edit.after]
        if any(encode_version(state, edit.key) != edit.after for edit in edits):
            return None
        writes = [
            Write(
                edit.key, decode_entry(edit.before) if edit.before else None, edit.before, edit.owner_before
            )
            for edit in edits
        ]
        plan = yield from build_plan(state, writes, is_undo=True)
        if edits and not plan.refusals:
            findings = yield from access_changes(state, plan.after, plan.writes, default_allow)
            return None if any(finding.level is Level.WARNING for finding in findings) else plan
    return None


def _build_undo_write(state: State, revision: Revision) -> Write:
    body = _with_old_source(state, revision) if revision.source else _old_entry(state, revision)
    if body is None:
        revisions = state[REVISIONS_BY_ENTRY].prefix(revision.key)
        *_, last = (
            row
            for row in revisions
            if not (revision.source and revision.after) or row.source in ("", revision.source)
        )
        change = state[CHANGES].get((last.number,))
        assert change is not None  # the history drops a change together with its revisions
        raise Conflict(f"{describe_conflict(revision.key, change)} in the meantime; undo that change first")
    owner = owner_of(state, revision.key)
    entry = decode_entry(body) if body else None
    if isinstance(entry, InlineCertificate) and (
        retired := state[RETIRED_KEYS].get((revision.number, *revision.key))
    ):
        body = encode_entry(entry := replace(entry, private_key=retired.private_key))
    return Write(revision.key, entry, body, revision.owner_before if owner == revision.owner_after else owner)


def _old_entry(state: State, revision: Revision) -> bytes | None:
    """Returns the config entry's JSON from before the revision, or None if the entry has changed again."""
    return (
        revision.before if encode_version(state, revision.key) in (revision.after, revision.before) else None
    )


def _with_old_source(state: State, revision: Revision) -> bytes | None:
    """Returns the current service-intentions entry as JSON, with the revision's one source reverted.

    Returns None if that source's intention has changed again.
    """
    whole = encode_version(state, revision.key)
    if not (whole and revision.after):  # the entry went with its last intention
        return _old_entry(state, revision)
    old, new, now = map(
        _sources, (revision.before, revision.after, encode_version(state, revision.key, revision.source))
    )
    if now not in (old, new):
        return None
    sources = [row for row in _sources(whole) if row not in now] + old
    entry = {key: value for key, value in (orjson.loads(whole) | {"Sources": sources}).items() if value}
    return canonical_json(entry) if sources or "JWT" in entry else b""


def _sources(body: bytes) -> list[object]:
    return list(orjson.loads(body).get("Sources", ())) if body else []
