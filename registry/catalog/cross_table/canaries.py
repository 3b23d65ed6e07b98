"""The commands that update a canary and its splitter together. A status that a user submits is ignored."""

from dataclasses import replace

from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...config_entries.canary import ServiceCanary, with_initial_status, with_losers
from ...config_entries.canary_splitter import check_start
from ...config_entries.kinds import decode_entry, encode_entry
from ...config_entries.routing import ServiceResolver, ServiceSplitter
from ...errors import InvalidCommand
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..rules import refuse_unless
from ..state import State
from ..tables.config_entries import CONFIG_ENTRIES, ConfigEntry, get_config
from .entry_rules import check_cas_index, check_routing, modify_index
from .version_canaries import check_version_start

SPLITTER = ServiceSplitter.KIND


def put_canary(draft: Draft, entry: ServiceCanary) -> None:
    """Starts a canary, or changes the limits of an active one. Raises InvalidEntry, InvalidCommand."""
    row = draft.state[CONFIG_ENTRIES].get((ServiceCanary.KIND, entry.name))
    old = row.entry if row else None
    old = old if isinstance(old, ServiceCanary) else None
    if old and old.is_active:
        _refuse_plan_change(old, entry)
        store_canary(draft, replace(entry, status=old.status))
    else:
        store_canary(draft, _start_canary(draft, entry, old))


def _start_canary(draft: Draft, entry: ServiceCanary, last: ServiceCanary | None) -> ServiceCanary:
    splitter, resolver = splitter_and_resolver(draft.state, entry.name)
    if not entry.version:
        check_start(entry, splitter, resolver)
        return with_initial_status(entry, splitter, splitter_index(draft.state, entry), draft.now_ms)
    check_version_start(draft.state, entry, last, resolver)
    started = with_initial_status(entry, None, 0, draft.now_ms)
    if last is None:
        return started
    losers = {*last.losers} - {entry.version}
    return with_losers(started, losers, losers.intersection(last.state.rejected))


def splitter_index(state: State, canary: ServiceCanary) -> int:
    """The modify index of the splitter that the canary controls, or 0. A canary of a version has none."""
    return 0 if canary.version else modify_index(state, SPLITTER, canary.name)


def splitter_and_resolver(state: State, name: str) -> tuple[ServiceSplitter | None, ServiceResolver | None]:
    splitter = get_config(state, SPLITTER, name)
    resolver = get_config(state, ServiceResolver.KIND, name)
    return (
        splitter if isinstance(splitter, ServiceSplitter) else None,
        resolver if isinstance(resolver, ServiceResolver) else None,
    )


def _refuse_plan_change(old: ServiceCanary, new: ServiceCanary) -> None:
    """Raises InvalidCommand if `new` changes an active canary's versions or steps.

    Its limits and times may change.
    """
    same = (old.version, old.subset, old.stable, old.steps) == (
        new.version,
        new.subset,
        new.stable,
        new.steps,
    )
    if not same:
        raise InvalidCommand(
            f"a canary of {old.name!r} to {old.candidate!r} is {old.state.phase}: abort it first "
            f"(weft canary abort {old.name})"
        )


def refuse_if_active(row: ConfigEntry) -> None:
    """Refuses to delete an active canary, because its routing would stay behind, or end unjudged."""
    if isinstance(row.entry, ServiceCanary) and row.entry.is_active:
        phase = row.entry.state.phase
        raise InvalidCommand(
            f"a canary of {row.name!r} is {phase}: abort it first (weft canary abort {row.name})"
        )


def update_canary(
    stamp: Stamp,
    body: bytes,
    expected_index: int,
    *,
    splitter: bytes = b"",
    drop_splitter: bool = False,
    expected_splitter_index: int = 0,
) -> Command:
    """Writes a canary's status and its splitter atomically. Fails with Conflict if either has changed."""
    command = new_command(stamp)
    command.move_canary.CopyFrom(
        command_pb2.MoveCanary(
            body=body,
            expected_index=expected_index,
            splitter=splitter,
            drop_splitter=drop_splitter,
            expected_splitter_index=expected_splitter_index,
        )
    )
    return command


@handles("move_canary")
def _apply_move_canary(draft: Draft, command: command_pb2.MoveCanary) -> str:
    entry = decode_entry(command.body)
    is_canonical = isinstance(entry, ServiceCanary) and encode_entry(entry) == command.body
    refuse_unless(is_canonical, "the canary is not canonical")
    assert isinstance(entry, ServiceCanary)
    refuse_unless(command.expected_index, "expected_index: a canary that is there is moved")
    check_cas_index(draft.state, ServiceCanary.KIND, entry.name, command.expected_index)
    _update_splitter(draft, command, entry.name)
    index = splitter_index(draft.state, entry)
    store_canary(draft, replace(entry, status=replace(entry.state, splitter_index=index)))
    return ""


def _update_splitter(draft: Draft, command: command_pb2.MoveCanary, name: str) -> None:
    if not command.splitter and not command.drop_splitter:
        return
    check_cas_index(draft.state, SPLITTER, name, command.expected_splitter_index)
    if command.splitter:
        splitter = decode_entry(command.splitter)
        canonical = encode_entry(splitter) == command.splitter
        refuse_unless((splitter.kind, splitter.name) == (SPLITTER, name), "the splitter is another's")
        refuse_unless(canonical, "the splitter is not in its canonical form")
        draft.put(CONFIG_ENTRIES, ConfigEntry(SPLITTER, name, command.splitter, splitter))
    elif row := draft.state[CONFIG_ENTRIES].get((SPLITTER, name)):
        draft.delete(CONFIG_ENTRIES, row)
    check_routing(draft.state, SPLITTER, name)


def store_canary(draft: Draft, entry: ServiceCanary) -> None:
    draft.put(CONFIG_ENTRIES, ConfigEntry(entry.kind, entry.name, encode_entry(entry), entry))
