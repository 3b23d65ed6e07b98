"""The command that writes many config entries at once. Only its result has to be consistent."""

from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import NamedTuple

from weft.kernel.steps import Steps
from weft.pb.catalog.v1.change_pb2 import ApplyEntries, EntryWrite
from weft.pb.catalog.v1.command_pb2 import Command

from ...config_entries.entry import Entry
from ...discovery_chain.chain import EntryKey
from ...discovery_chain.compile import compile_chain
from ...discovery_chain.validate import affected_services
from ...errors import CommandRefused, Conflict, ImpossibleChain
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..rules import refuse_unless
from ..state import State
from ..tables.change_watches import apply_end_watch
from ..tables.changes import HISTORY_HEAD, OWNERSHIPS, Change, Ownership, first_change_after
from ..tables.config_entries import get_config, routing_entries
from ..tables.intentions import SERVICE_INTENTIONS
from .entries import check_related_entries, delete_entry, parse_canonical, put_entry

CONFLICTS_SHOWN = 3


class Write(NamedTuple):
    """The next version of a config entry. `entry` is the parsed `body`, or None for a deletion."""

    key: EntryKey
    entry: Entry | None = None
    body: bytes = b""
    owner: str = ""


class Refusal(NamedTuple):
    """An error in one of the config entries `keys`. `chain` names the discovery chain that breaks, if any."""

    keys: Sequence[EntryKey]
    error: CommandRefused
    chain: str = ""


def apply_entries(stamp: Stamp, body: ApplyEntries) -> Command:
    """Builds the command that writes and deletes several config entries atomically."""
    command = new_command(stamp)
    command.apply_entries.CopyFrom(body)
    return command


@handles("apply_entries")
def _apply_entries(draft: Draft, command: ApplyEntries) -> Steps[str]:
    yield from refuse_if_changed(
        draft.state, ((write.kind, write.name) for write in command.writes), command.since
    )
    if command.HasField("verdict"):
        apply_end_watch.run(draft, command.verdict)
    writes = []
    for write in command.writes:
        if not write.keeps:
            writes.append(_write_from_pb(write))
            yield
    if refusals := (yield from stage_writes(draft, writes)):
        raise refusals[0].error
    return ""


def _write_from_pb(write: EntryWrite) -> Write:
    key = (write.kind, write.name)
    entry = parse_canonical(write.body) if write.body else None
    refuse_unless(entry is None or (entry.kind, entry.name) == key, "the body is that of another entry")
    return Write(key, entry, write.body, write.owner)


def refuse_if_changed(state: State, keys: Iterable[EntryKey], since: int) -> Generator[None]:
    """Raises Conflict if a change after number `since` has touched one of the config entries."""
    head = state[HISTORY_HEAD]
    conflicts = []
    if not head.forgotten <= since <= head.last:
        raise Conflict(f"the history does not reach change {since}; plan again")
    if since == head.last:
        return
    for key in keys:
        if change := first_change_after(state, key, since):
            conflicts.append(describe_conflict(key, change))
        yield
    if conflicts:
        more = f", and {len(conflicts) - CONFLICTS_SHOWN} more" if len(conflicts) > CONFLICTS_SHOWN else ""
        raise Conflict(f"since the plan, {', '.join(conflicts[:CONFLICTS_SHOWN])}{more}; plan again")


def describe_conflict(key: EntryKey, change: Change) -> str:
    who = f" by {change.actor[:40]}" if change.actor else ""
    return f"change {change.number}{who} has touched {'/'.join(key)}"


def stage_writes(draft: Draft, writes: Sequence[Write]) -> Steps[list[Refusal]]:
    """Makes all writes, in any order, and then checks the result. Returns what is wrong with it."""
    refusals: list[Refusal] = []
    # Intentions come last, because each is checked against JWT providers and groups as it is stored.
    for write in sorted(writes, key=lambda write: (write.key[0] == SERVICE_INTENTIONS, write.key)):
        with collect_refusal(refusals, write.key):
            _apply_write(draft, write)
        yield
    state = draft.state
    for write in writes:
        with collect_refusal(refusals, write.key):
            check_related_entries(state, *write.key)
        yield
    for service in affected_services((write.key for write in writes), routing_entries(state)):
        try:
            compile_chain(service, state.datacenter, partial(get_config, state))
        except ImpossibleChain as error:
            refusals.append(chain_refusal(state, service, error))
        yield
    return refusals


def _apply_write(draft: Draft, write: Write) -> None:
    if write.entry:
        put_entry(draft, write.entry, write.body)
    else:
        delete_entry(draft, *write.key)
    if write.entry and write.owner:
        draft.put(OWNERSHIPS, Ownership(*write.key, write.owner))
    else:
        draft.delete_key(OWNERSHIPS, *write.key)


@contextmanager
def collect_refusal(refusals: list[Refusal], key: EntryKey) -> Iterator[None]:
    try:
        yield
    except CommandRefused as error:
        refusals.append(Refusal([key], error))


def chain_refusal(state: State, service: str, error: ImpossibleChain) -> Refusal:
    """Returns a Refusal that attributes `error` to the config entries of the service's discovery chain.

    The entry that the chain's compiler read last comes first.
    """
    keys: list[EntryKey] = []

    def lookup(kind: str, name: str) -> Entry | None:
        keys.append((kind, name))
        return get_config(state, kind, name)

    with suppress(ImpossibleChain):
        compile_chain(service, state.datacenter, lookup)
    return Refusal(keys[::-1], error, service)
