"""The commands that write and delete config entries. service-intentions go to the table of intentions."""

from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...config_entries.acme_certificate import AcmeCertificate
from ...config_entries.canary import ServiceCanary
from ...config_entries.entry import Entry
from ...config_entries.kinds import decode_entry, encode_entry
from ...config_entries.mesh_wide import JwtProvider
from ...config_entries.sameness import GROUPS_MAX, SamenessGroup
from ...config_entries.service_intentions import ServiceIntentions
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..rules import refuse_unless
from ..state import State
from ..tables.acme_orders import refuse_taken_hosts
from ..tables.config_entries import CONFIG_ENTRIES, ConfigEntry, get_config
from ..tables.group_intentions import refuse_if_group_denies
from ..tables.intentions import (
    INTENTION_DEFAULTS,
    INTENTIONS,
    SERVICE_INTENTIONS,
    put_intentions_entry,
    refuse_if_provider_used,
)
from .canaries import put_canary, refuse_if_active
from .entry_rules import check_cas_index, check_routing


def set_config_entry(stamp: Stamp, body: bytes, expected_index: int | None = None) -> Command:
    """Creates or replaces an entry. `body` is its canonical JSON.

    Fails with Conflict if `expected_index` is given and is not the modify index, which is 0 for an absent
    entry. Fails with ImpossibleChain if entries would contradict each other.
    """
    command = new_command(stamp)
    command.set_config_entry.CopyFrom(
        command_pb2.SetConfigEntry(
            body=body, compare=expected_index is not None, expected_index=expected_index or 0
        )
    )
    return command


def delete_config_entry(stamp: Stamp, kind: str, name: str, expected_index: int | None = None) -> Command:
    """Builds the command that deletes a config entry. It can fail like `set_config_entry`. Its result is
    "deleted", or "" if the config entry did not exist."""
    command = new_command(stamp)
    command.delete_config_entry.CopyFrom(
        command_pb2.DeleteConfigEntry(
            kind=kind, name=name, compare=expected_index is not None, expected_index=expected_index or 0
        )
    )
    return command


@handles("set_config_entry")
def _apply_set_config_entry(draft: Draft, command: command_pb2.SetConfigEntry) -> str:
    entry = parse_canonical(command.body)
    if command.compare:
        check_cas_index(draft.state, entry.kind, entry.name, command.expected_index)
    put_entry(draft, entry, command.body)
    check_related_entries(draft.state, entry.kind, entry.name)
    check_routing(draft.state, entry.kind, entry.name)
    return ""


@handles("delete_config_entry")
def _apply_delete_config_entry(draft: Draft, command: command_pb2.DeleteConfigEntry) -> str:
    kind = command.kind
    name = command.name
    if command.compare:
        check_cas_index(draft.state, kind, name, command.expected_index)
    if not delete_entry(draft, kind, name):
        return ""
    check_related_entries(draft.state, kind, name)
    check_routing(draft.state, kind, name)
    return "deleted"


def parse_canonical(body: bytes) -> Entry:
    entry = decode_entry(body)
    refuse_unless(encode_entry(entry) == body, "the entry is not in its canonical form")
    return entry


def put_entry(draft: Draft, entry: Entry, body: bytes) -> None:
    if isinstance(entry, ServiceIntentions):
        put_intentions_entry(draft, entry)
    elif isinstance(entry, ServiceCanary):
        put_canary(draft, entry)
    else:
        draft.put(CONFIG_ENTRIES, ConfigEntry(entry.kind, entry.name, body, entry))


def delete_entry(draft: Draft, kind: str, name: str) -> bool:
    """Deletes a config entry, and returns whether it existed. Refuses to delete an active canary."""
    if kind == SERVICE_INTENTIONS:
        rows = tuple(draft.state[INTENTIONS].prefix((name,)))
        draft.delete(INTENTIONS, *rows)
        return draft.delete_key(INTENTION_DEFAULTS, name) or bool(rows)
    if row := draft.state[CONFIG_ENTRIES].get((kind, name)):
        refuse_if_active(row)
    return draft.delete_key(CONFIG_ENTRIES, kind, name)


def check_related_entries(state: State, kind: str, name: str) -> None:
    entry = get_config(state, kind, name)
    if isinstance(entry, SamenessGroup):
        _check_group(state, entry)
    elif isinstance(entry, AcmeCertificate):
        refuse_taken_hosts(state, entry)
    elif kind == SamenessGroup.KIND:
        refuse_if_group_denies(state, name)
    elif kind == JwtProvider.KIND and entry is None:
        refuse_if_provider_used(state, name)


def _check_group(state: State, group: SamenessGroup) -> None:
    others = [row.entry for row in state[CONFIG_ENTRIES].prefix((group.kind,)) if row.name != group.name]
    refuse_unless(len(others) < GROUPS_MAX, f"there are {GROUPS_MAX} sameness groups already; delete one")
    for other in others:
        refuse_unless(
            not (
                group.default_for_failover and isinstance(other, SamenessGroup) and other.default_for_failover
            ),
            f'DefaultForFailover: sameness-group "{other.name}" is the default already; unset it there first',
        )
