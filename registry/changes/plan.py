"""Turns the wanted config entries into a plan, by a dry run of the command that would write them."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

import orjson

from weft.answers import config as answers
from weft.kernel.steps import Steps
from weft.pb.catalog.v1.change_pb2 import ApplyEntries, EntryWrite
from weft.protocol.changes import BYTES_MAX, ENTRIES_MAX

from ..catalog.cross_table.entry_sets import Refusal, Write, chain_refusal, collect_refusal, stage_writes
from ..catalog.cross_table.entry_versions import build_revision, encode_version
from ..catalog.schema import new_draft
from ..catalog.state import State, WatchKey
from ..catalog.tables.changes import HISTORY_HEAD, Revision, owner_of
from ..catalog.tables.config_entries import get_config, routing_entries
from ..catalog.tables.spare_certificates import update_spares
from ..config_entries.api_rules import parse_client_entry
from ..config_entries.entry import Entry
from ..config_entries.errors import InvalidEntry
from ..config_entries.kinds import ENTRY_BYTES_MAX, encode_entry, entry_from_json
from ..config_entries.own_cluster import rewrite_self_references, self_references
from ..config_entries.service_intentions import ServiceIntentions
from ..discovery_chain.chain import EntryKey
from ..discovery_chain.validate import affected_services
from ..errors import ImpossibleChain, InvalidCommand
from ..intentions.entry import read_entry
from ..mesh import validation
from ..mesh.gateways.ingress_bindings import Route, check_capacity
from ..mesh.permissive import check_opening
from .diff import leaf_values


@dataclass(frozen=True)
class Plan:
    """A dry run of writing a set of config entries, with the state before and after.

    `writes` holds all wanted entries, and `revisions` those that differ. Any `refusals` make the plan
    invalid.
    """

    before: State
    after: State
    writes: Mapping[EntryKey, Write]
    revisions: Sequence[Revision]
    refusals: Sequence[Refusal]
    touched: frozenset[WatchKey]
    unpruned: Sequence[EntryKey] = ()  # what the token may read, but not delete

    @property
    def since(self) -> int:
        return self.before[HISTORY_HEAD].last

    @cached_property
    def edits(self) -> Sequence[Revision]:
        """The revisions that change an entry's content, and not only its owner."""
        return [revision for revision in self.revisions if revision.before != revision.after]

    @property
    def edited_entries(self) -> list[Entry]:
        """The new versions of the entries whose content the plan changes, without the deletions."""
        return [entry for edit in self.edits if (entry := self.writes[edit.key].entry)]

    def old_entry(self, key: EntryKey) -> Entry | None:
        """The entry before the plan. It is kept, because intentions are assembled from their rows."""
        if key not in self._old_entries:
            self._old_entries[key] = stored_entry(self.before, key)
        return self._old_entries[key]

    @cached_property
    def _old_entries(self) -> dict[EntryKey, Entry | None]:
        return {}

    def command(self) -> ApplyEntries:
        changed = {revision.key for revision in self.revisions}
        writes = (
            EntryWrite(kind=kind, name=name, body=write.body, owner=write.owner)
            if write.key in changed
            else EntryWrite(kind=kind, name=name, keeps=True)
            for (kind, name), write in self.writes.items()
        )
        return ApplyEntries(writes=writes, since=self.since)


class Problem(NamedTuple):
    """Why a plan is invalid. `at` is the entry's position in the input, or None for a deleted entry."""

    at: int | None
    field: str
    text: str

    @property
    def document(self) -> answers.PlanError:
        return {"Entry": self.at, "Field": self.field, "Text": self.text}


def stored_entry(state: State, key: EntryKey) -> Entry | None:
    intentions = read_entry(state, key[1]).rows if key[0] == ServiceIntentions.KIND else None
    return intentions.entry if intentions else get_config(state, *key)


def read_entries(
    state: State,
    bodies: Iterable[bytes],
    owner: str = "",
    admit: Callable[[str, str], None] = lambda _kind, _name: None,
    prepare: Callable[[Entry], Entry] = lambda parsed: parsed,
    *,
    takes_canary: bool = False,
) -> Steps[tuple[list[Write], list[Problem]]]:
    """Parses and validates each config entry on its own. Returns the valid ones as writes, and the errors.

    Without `owner`, each entry keeps the owner that it has. `admit` gets an entry's kind and name, and raises
    to refuse the client. `prepare` returns the entry as the log may hold it.
    """
    writes = dict[EntryKey, Write]()
    problems = []
    for at, body in enumerate(bodies):
        try:
            entry = parse_client_entry(body, admit)
            key = entry.kind, entry.name
            if entry.IS_TASK and not takes_canary:
                raise InvalidEntry("Kind", "a canary would restart on every apply; use `weft canary start`")
            if key in writes:
                raise InvalidEntry("Name", f"{'/'.join(key)} is defined twice; remove one")
            if any(self_references(entry, state.datacenter)):
                stored = encode_version(state, key)
                old = entry_from_json(orjson.loads(stored)) if stored else None
                entry = rewrite_self_references(entry, state.datacenter, old)
            validation.check_entry(entry, state.datacenter)
            entry = prepare(entry)
            writes[key] = Write(key, entry, encode_entry(entry), owner or owner_of(state, key))
        except InvalidEntry as error:
            problems.append(Problem(at, error.field, str(error)))
        yield
    return list(writes.values()), problems


def build_plan(state: State, writes: Sequence[Write], *, is_undo: bool = False) -> Steps[Plan]:
    """Dry-runs the writes of config entries, and returns the Plan. Raises InvalidCommand if it is too large.

    An undo skips the rules for new input, which a stored entry may predate.
    """
    differing = []
    for write in writes:
        if (write.body, write.owner) != (encode_version(state, write.key), owner_of(state, write.key)):
            differing.append(write)
        yield
    draft = new_draft(state, state.index + 1, state.time_ms)
    refusals = yield from stage_writes(draft, differing)
    update_spares(draft, state)
    if not refusals and not is_undo:
        refusals = yield from _check_for_proxies(state, draft.state, differing)
    for write in differing:  # an undo too, or a service's owner could open it against the mesh entry
        with collect_refusal(refusals, write.key):
            check_opening(state, draft.state, write.entry)
    revisions = []
    for write in sorted(differing, key=lambda write: write.key):
        if revision := build_revision(state, draft.state, write.key):
            revisions.append(revision)
        yield
    sizes = sum(len(built.before) for built in revisions), sum(len(write.body) for write in differing)
    if len(revisions) > ENTRIES_MAX or max(sizes) > BYTES_MAX:
        raise InvalidCommand(
            f"a change may have at most {ENTRIES_MAX:,} entries and {BYTES_MAX:,} bytes; split it up"
        )
    by_key = {write.key: write for write in writes}
    return Plan(state, draft.state, by_key, revisions, refusals, frozenset(draft.touched))


def _check_for_proxies(before: State, after: State, writes: Sequence[Write]) -> Steps[list[Refusal]]:
    refusals: list[Refusal] = []
    gateways: set[str] = set()  # each is checked once, with all of its routes
    for key, entry, body, _ in writes:
        with collect_refusal(refusals, key):
            if len(body) > ENTRY_BYTES_MAX:
                raise InvalidEntry("", f"the entry is over {ENTRY_BYTES_MAX} bytes")
            if entry:
                validation.check_trusted_headers(after, entry)
            if isinstance(entry, Route) and (
                unchecked := {parent.name for parent in entry.parents} - gateways
            ):
                gateways |= unchecked
                check_capacity(after, entry)
        yield
    for service in affected_services((write.key for write in writes), routing_entries(after)):
        try:
            validation.check_chain(before, after, service)
        except ImpossibleChain as error:
            refusals.append(chain_refusal(after, service, error))
        yield
    return refusals


def locate_errors(plan: Plan, refusals: Iterable[Refusal]) -> Iterator[Problem]:
    """Finds the entry and the field that each refusal is about: the one with the value that it quotes."""
    places = {key: at for at, (key, write) in enumerate(plan.writes.items()) if write.entry}
    for keys, error, _ in refusals:
        text = str(error)
        own = [key for key in keys if key in places]
        fields = {
            value: (key, path)
            for key in reversed(own)
            for path, value in leaf_values(orjson.loads(plan.writes[key].body))
            if isinstance(value, str) and path != "Name"
        }
        quoted = (fields.get(word) for word in reversed(re.findall(r"""["']([^"' ]+)["']""", text)))
        if isinstance(error, InvalidEntry) and own:
            yield Problem(places[own[0]], error.field, text)
        elif blamed := next(filter(None, quoted), None):
            yield Problem(places[blamed[0]], blamed[1], f"{blamed[1]}: {text}")
        else:
            yield Problem(places[own[0]] if own else None, "", text)
