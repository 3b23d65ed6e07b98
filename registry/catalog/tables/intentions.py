"""Intentions, and the settings that all intentions of one destination share."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field

from weft.pb.catalog.v1 import command_pb2, state_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.peers import format_source, split_source

from ...config_entries.checks import group_name
from ...config_entries.matching import JwtRequirement
from ...config_entries.mesh_wide import JwtProvider
from ...config_entries.peer_name import check_peer_name
from ...config_entries.sameness import SamenessGroup
from ...config_entries.service_intentions import (
    Permission,
    ServiceIntentions,
    SourceIntention,
    decode_jwt,
    decode_permissions,
    encode_jwt,
    encode_permissions,
    jwt_provider_names,
)
from ...errors import InvalidCommand, MissingEntry
from .. import limits, rules
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes, indexes_from_pb, indexes_to_pb, with_values
from ..rules import refuse_unless
from ..state import Read, State, WatchKey
from ..table import Table, Watch
from .config_entries import CONFIG_ENTRIES, ENTRY_WATCH, watch_config_entry, watch_config_kind

WILDCARD = "*"
SERVICE_INTENTIONS = ServiceIntentions.KIND  # the kind of config entry that is kept as intentions


@dataclass(frozen=True, slots=True)
class Intention:
    """Allows or denies calls from `source` to `destination`. Either may be "*"."""

    source: str  # `web@east` or `*@east` for a peer, `web@group:shops` for a sameness group
    destination: str
    allow: bool
    id: str = ""  # a UUID that the proposer chooses; an update keeps the existing id
    description: str = ""
    meta: Mapping[str, str] = field(default_factory=dict)
    created_ms: int = 0
    updated_ms: int = 0
    permissions_json: bytes = b""  # if set, `allow` is ignored
    position: int = 0  # from 1, among the sources of the config entry that created it
    indexes: Indexes = NO_INDEXES

    @property
    def source_name(self) -> str:
        return split_source(self.source)[0]

    @property
    def source_peer(self) -> str:
        return split_source(self.source)[1]

    @property
    def source_group(self) -> str:
        return split_source(self.source)[2]

    @property
    def action(self) -> str:
        if self.permissions_json:
            return ""
        return "allow" if self.allow else "deny"

    @property
    def permissions(self) -> tuple[Permission, ...]:
        return decode_permissions(self.permissions_json)

    @property
    def as_source(self) -> SourceIntention:
        return SourceIntention(
            name=self.source_name,
            peer=self.source_peer,
            sameness_group=self.source_group,
            action=self.action,
            permissions=self.permissions,
            description=self.description,
        )

    def is_exact_match(self, source: str, destination: str) -> bool:
        """For an intention that matches the call: whether it names both services exactly, without "*"."""
        return (self.source_name, self.destination) == (split_source(source)[0], destination)


@dataclass(frozen=True, slots=True)
class IntentionDefaults:
    destination: str
    jwt_json: bytes = b""
    meta: Mapping[str, str] = field(default_factory=dict)
    indexes: Indexes = NO_INDEXES

    @property
    def jwt(self) -> JwtRequirement | None:
        return decode_jwt(self.jwt_json)


def _destination_watches(row: Intention | IntentionDefaults) -> tuple[WatchKey, ...]:
    return (
        WATCH_INTENTIONS,
        watch_intention_destination(row.destination),
        watch_config_kind(SERVICE_INTENTIONS),
        watch_config_entry(SERVICE_INTENTIONS, row.destination),
    )


def _entry_exists(state: State, entry: str) -> bool:
    kind, _, name = entry.partition("/")
    return kind == SERVICE_INTENTIONS and has_entry(state, name)


def has_entry(state: State, destination: str) -> bool:
    return state[INTENTIONS].has_prefix((destination,)) or (destination,) in state[INTENTION_DEFAULTS]


INTENTIONS: Table[Intention] = Table(
    Layout("intention", Intention),
    place=4,
    key=("destination", "source"),
    watches=lambda row: (watch_intention_source(row.source), *_destination_watches(row)),
)
INTENTIONS_BY_SOURCE = INTENTIONS.index("source", "destination")
INTENTION_DEFAULTS: Table[IntentionDefaults] = Table(
    Layout("intention_defaults", IntentionDefaults),
    place=5,
    key=("destination",),
    watches=_destination_watches,
)

WATCH_INTENTIONS: WatchKey = ("intentions",)
# the destination "*" has a watch key of its own
watch_intention_destination: Watch = Watch("intention-destination", has_entry)
watch_intention_source: Watch = Watch("intention-source", INTENTIONS_BY_SOURCE)
_WATCH_AS_ENTRY = Watch(ENTRY_WATCH.word, _entry_exists)


def read_intention(state: State, source: str, destination: str) -> Read[Intention | None]:
    """The intention of exactly this pair. Lists and matches are in registry.intentions."""
    row = state[INTENTIONS].get((destination, source))
    return state.read(row, watch_intention_destination(destination))


# Changes


def set_intention(stamp: Stamp, intention: Intention) -> Command:
    """Creates or replaces the intention of (source, destination). The result is its id."""
    command = new_command(stamp)
    command.set_intention.CopyFrom(command_pb2.SetIntention(intention=intention_to_pb(intention)))
    return command


def delete_intention(stamp: Stamp, source: str, destination: str) -> Command:
    """Builds the command that deletes an intention. Its result is "deleted", or "" if the intention did not
    exist. As in Consul, a missing one is no error."""
    command = new_command(stamp)
    command.delete_intention.CopyFrom(command_pb2.DeleteIntention(source=source, destination=destination))
    return command


@validates("set_intention")
def _validate_set_intention(command: command_pb2.SetIntention) -> None:
    if command.intention.source != WILDCARD:
        rules.check_name("SourceName", command.intention.source)  # refuses `@`
    if command.intention.source_peer:
        check_peer_name(command.intention.source_peer, "SourcePeer")  # refuses `group:shops` as a peer
    validate_intention(intention_from_pb(command.intention))


@handles("set_intention")
def _apply_set_intention(draft: Draft, command: command_pb2.SetIntention) -> str:
    return _put_intention(draft, intention_from_pb(command.intention)).id


@handles("delete_intention")
def _apply_delete_intention(draft: Draft, command: command_pb2.DeleteIntention) -> str:
    return "deleted" if draft.delete_key(INTENTIONS, command.destination, command.source) else ""


def _put_intention(draft: Draft, row: Intention) -> Intention:
    """Stores an intention. An update keeps the old id and creation time. Raises InvalidCommand."""
    check_providers(draft.state, jwt_provider_names(row.permissions))
    _check_group(draft.state, row)
    old = draft.state[INTENTIONS].get((row.destination, row.source))
    created_ms = old.created_ms if old else draft.now_ms
    position = row.position or (old or row).position
    row = with_values(
        row, id=(old or row).id, position=position, created_ms=created_ms, updated_ms=draft.now_ms
    )
    return draft.put(INTENTIONS, row, force=True)


@on_delete(INTENTIONS)
def _delete_orphaned_defaults(draft: Draft, row: Intention) -> None:
    defaults = draft.state[INTENTION_DEFAULTS].get((row.destination,))
    stays = defaults and defaults.jwt_json
    if not (stays or draft.state[INTENTIONS].has_prefix((row.destination,))):
        draft.delete_key(INTENTION_DEFAULTS, row.destination)


def put_intentions_entry(draft: Draft, entry: ServiceIntentions) -> None:
    """Replaces a destination's intentions. Unchanged sources keep their rows."""
    check_providers(draft.state, jwt_provider_names((), entry.jwt))
    named = {source.key for source in entry.sources}
    for old in tuple(draft.state[INTENTIONS].prefix((entry.name,))):
        if old.source not in named:
            draft.delete(INTENTIONS, old)
    for position, source in enumerate(entry.sources, 1):
        _put_source(draft, entry.name, source, position)
    defaults = IntentionDefaults(entry.name, encode_jwt(entry.jwt), entry.meta)
    if defaults.jwt_json or defaults.meta:
        draft.put(INTENTION_DEFAULTS, defaults)
    else:
        draft.delete_key(INTENTION_DEFAULTS, entry.name)


def _put_source(draft: Draft, destination: str, source: SourceIntention, position: int) -> None:
    old = draft.state[INTENTIONS].get((destination, source.key))
    row = Intention(
        source.key,
        destination,
        source.action == "allow",
        _derive_uuid(draft.index, destination, source.key),
        source.description,
        old.meta if old else {},
        permissions_json=encode_permissions(source.permissions),
        position=position if old is None or old.position else 0,
    )
    if old is None or _comparable_fields(old) != _comparable_fields(row):
        validate_intention(row)
        _put_intention(draft, row)
    elif row.position not in (0, old.position):
        draft.put(INTENTIONS, with_values(old, position=row.position))


def _comparable_fields(row: Intention) -> tuple[object, ...]:
    return row.allow, row.description, row.permissions_json


def _derive_uuid(index: int, *names: str) -> str:
    """Derives a UUID from the log index and the names, so that all servers agree (RFC 9562, 5.8)."""
    octets = bytearray(hashlib.sha256("\0".join((str(index), *names)).encode()).digest()[:16])
    octets[6] = octets[6] & 0x0F | 0x80
    octets[8] = octets[8] & 0x3F | 0x80
    digits = octets.hex()
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))


# Validation


def validate_intention(row: Intention) -> None:
    for side, value in (("SourceName", row.source_name), ("DestinationName", row.destination)):
        if value != WILDCARD:
            rules.check_name(side, value)
    if row.source_peer:
        check_peer_name(row.source_peer, "SourcePeer")
    if row.source_group:
        group_name(row.source_group, "SourceSamenessGroup")
    rules.check_uuid("ID", row.id)
    rules.check_length("Description", row.description, limits.DESCRIPTION_CHARS_MAX)
    rules.check_meta("Meta", row.meta)
    if row.permissions_json:
        refuse_unless(row.destination != WILDCARD, "Permissions: not with the destination *")
        rules.check_length(
            "Permissions", row.permissions_json.decode(errors="replace"), limits.JSON_BYTES_MAX
        )
        same = encode_permissions(row.permissions) == row.permissions_json
        refuse_unless(same, "Permissions: are not in their canonical form")


def _check_group(state: State, row: Intention) -> None:
    """Requires that the source's sameness group exists, unless the intention's action is "allow". A deny
    intention for a missing group would deny nobody."""
    needs_group = row.source_group and row.action != "allow"
    if needs_group and (SamenessGroup.KIND, row.source_group) not in state[CONFIG_ENTRIES]:
        raise MissingEntry(
            f"sameness-group {row.source_group!r} does not exist, so this intention would deny nobody: "
            "write the group first"
        )


def check_providers(state: State, names: frozenset[str]) -> None:
    for name in sorted(names):
        if (JwtProvider.KIND, name) not in state[CONFIG_ENTRIES]:
            raise MissingEntry(f"JWT provider {name!r} does not exist: write the jwt-provider first")


def refuse_if_provider_used(state: State, name: str) -> None:
    """Refuses to delete a JWT provider that intentions use, because they would then deny everything."""
    for row in state[INTENTION_DEFAULTS].values():
        if name in jwt_provider_names((), row.jwt):
            raise InvalidCommand(f"jwt-provider {name!r} is used by the intentions of {row.destination!r}")
    for intention in state[INTENTIONS].values():
        if intention.permissions_json and name in jwt_provider_names(intention.permissions):
            raise InvalidCommand(
                f"jwt-provider {name!r} is used by the intentions of {intention.destination!r}"
            )


# Protobuf


def intention_to_pb(row: Intention) -> state_pb2.Intention:
    return state_pb2.Intention(
        id=row.id,
        source=row.source_name if row.source_peer or row.source_group else row.source,
        source_peer=row.source_peer,
        source_group=row.source_group,
        destination=row.destination,
        allow=row.allow,
        description=row.description,
        meta=row.meta,
        created_ms=row.created_ms,
        updated_ms=row.updated_ms,
        permissions_json=row.permissions_json,
        indexes=indexes_to_pb(row.indexes),
    )


def intention_from_pb(row: state_pb2.Intention) -> Intention:
    return Intention(
        source=format_source(row.source, row.source_peer, row.source_group),
        destination=row.destination,
        allow=row.allow,
        id=row.id,
        description=row.description,
        meta=dict(sorted(row.meta.items())),
        created_ms=row.created_ms,
        updated_ms=row.updated_ms,
        permissions_json=row.permissions_json,
        indexes=indexes_from_pb(row.indexes),
    )
