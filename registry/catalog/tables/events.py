"""User events. The table keeps the newest ones."""

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice

from weft.formats.regex import InvalidPattern, compile_pattern
from weft.pb.catalog.v1 import event_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import InvalidCommand
from .. import rules
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft
from ..rules import refuse_unless
from ..state import WatchKey
from ..table import Table
from .services import Service

EVENTS_MAX = 256
EVENT_PAYLOAD_BYTES_MAX = 512
"""Consul's limits. Its agents keep 256 events, and gossip limits the payload."""

_FIELDS = ("id", "name", "payload", "node_filter", "service_filter", "tag_filter")


@dataclass(frozen=True, slots=True)
class Event:
    ltime: int  # the log index of the command that fired the event
    id: str
    name: str
    payload: bytes = b""
    node_filter: str = ""  # the filters are regular expressions; "" matches everything
    service_filter: str = ""
    tag_filter: str = ""


WATCH_EVENTS: WatchKey = ("events",)
EVENTS = Table(
    Layout("event", Event, unshared=("id",)), place=10, key=("ltime",), watches=lambda _: (WATCH_EVENTS,)
)


def fire_event(stamp: Stamp, row: Event) -> Command:
    """Builds the command that fires a user event. Its result is the event's id."""
    command = new_command(stamp)
    command.fire_event.event.CopyFrom(event_pb2.Event(**{name: getattr(row, name) for name in _FIELDS}))
    return command


@validates("fire_event")
def _validate_event(command: event_pb2.FireEvent) -> None:
    row = command.event
    rules.check_uuid("ID", row.id)
    rules.check_label("Name", row.name)
    refuse_unless(
        len(row.payload) <= EVENT_PAYLOAD_BYTES_MAX,
        f"user event exceeds sane limit of {EVENT_PAYLOAD_BYTES_MAX} bytes before encoding",
    )
    for kind in ("node", "service", "tag"):
        _check_filter(kind, getattr(row, f"{kind}_filter"))
    refuse_unless(
        row.service_filter or not row.tag_filter, "Cannot provide tag filter without service filter"
    )


@handles("fire_event")
def _apply_fire_event(draft: Draft, command: event_pb2.FireEvent) -> str:
    row = Event(draft.index, **{name: getattr(command.event, name) for name in _FIELDS})
    draft.put(EVENTS, row)
    surplus = max(0, len(draft.state[EVENTS]) - EVENTS_MAX)
    for oldest in tuple(islice(draft.state[EVENTS].values(), surplus)):
        draft.delete(EVENTS, oldest)
    return row.id


def _check_filter(kind: str, pattern: str) -> None:
    if pattern:
        try:
            compile_pattern(pattern)
        except InvalidPattern as error:
            raise InvalidCommand(f"Invalid {kind} filter: {error}") from None


def matches_node(event: Event, node: str, services: Iterable[Service]) -> bool:
    if event.node_filter and not _matches(event.node_filter, node):
        return False
    if not event.service_filter:
        return True
    return any(
        _matches(event.service_filter, row.name)
        and (not event.tag_filter or any(_matches(event.tag_filter, tag) for tag in row.tags))
        for row in services
    )


def _matches(pattern: str, text: str) -> bool:
    return compile_pattern(pattern).matches_anywhere(text)
