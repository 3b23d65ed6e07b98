"""Lets a cluster write while some of its servers run the previous release.

Each command then carries that release's version, so all servers give it that release's result. The gate
refuses one that holds a term which that release lacks: a field or value of a message, or an entry's kind,
key, fixed value or selector. `previous_terms.txt` lists those that it has, so a feature declares nothing.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache
from importlib.resources import files
from typing import Any

from google.protobuf.message import Message

from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.releases import PREVIOUS_RELEASE, THIS_RELEASE

from ..config_entries.errors import InvalidEntry
from ..config_entries.kinds import decode_entry
from ..config_entries.routing import Subset
from ..config_entries.schema import non_defaults
from ..config_entries.service_intentions import decode_permissions
from ..errors import ServerTooOld
from ..filter.expression import comparisons
from ..filter.fields import Field, ListOf, MapOf, Struct
from ..filter.rows import HEALTH_ENTRY
from .servers import ID_META, server_rows
from .state import State
from .tables.cluster_version import COMMAND_VERSION, PREVIOUS_VERSION, version_of

TERMS_FILE = "previous_terms.txt"
KIND = "Kind"
SELECTOR = "Filter"

Term = tuple[str, str]
"""What has the term, and its name, such as ("Check", "code") or ("mesh.Peering", "MaxLeafAge")."""


def is_upgraded(state: State) -> bool:
    """Whether the log holds a command of today's version. No server of the previous release can run then."""
    return version_of(state) == COMMAND_VERSION


def fit_to_servers(command: Command, state: State, versions: Mapping[str, int]) -> bool:
    """Gives the command the previous release's version if a server needs that, and returns whether it did.

    `versions` has the version of each server by its id, or 0 if unknown. Raises ServerTooOld.
    """
    behind = [server_id for server_id, version in versions.items() if version < COMMAND_VERSION]
    if not behind or command.version < COMMAND_VERSION:
        return False
    if new := next((term for term in terms_of(command) if term not in previous_terms()), None):
        nodes = {row.meta[ID_META]: row.node for row in server_rows(state)}
        names = ", ".join(sorted(nodes.get(server_id, server_id) for server_id in behind))
        raise ServerTooOld(
            f"{'.'.join(new)} needs {THIS_RELEASE} on every server, but {names} may still run "
            f"{PREVIOUS_RELEASE}: upgrade all servers, or remove those that are gone, and retry"
        )
    command.version = PREVIOUS_VERSION
    return True


@cache
def previous_terms() -> frozenset[Term]:
    lines = files(__package__).joinpath(TERMS_FILE).read_text().splitlines()
    return frozenset((owner, name) for owner, *names in map(str.split, lines) for name in names)


def terms_of(command: Command) -> Iterator[Term]:
    """Yields the terms that the command uses."""
    yield from _terms_of_message(command)
    canary = command.move_canary
    writes = (write.body for write in command.apply_entries.writes)
    with suppress(InvalidEntry):  # every server refuses the command for it
        for body in filter(None, (command.set_config_entry.body, canary.body, canary.splitter, *writes)):
            entry = decode_entry(body)
            yield KIND, entry.kind
            yield from _terms_of_object(entry.kind, entry)
        for permission in decode_permissions(command.set_intention.intention.permissions_json):
            yield from _terms_of_object("service-intentions.Sources.Permissions", permission)


def _terms_of_message(message: Message) -> Iterator[Term]:
    for field, value in message.ListFields():
        yield message.DESCRIPTOR.name, field.name
        items = value.values() if isinstance(value, Mapping) else value if field.is_repeated else (value,)
        for item in items if field.message_type or field.enum_type else ():
            if isinstance(item, Message):
                yield from _terms_of_message(item)
            elif field.enum_type:
                yield field.enum_type.name, str(item)


def _terms_of_object(owner: str, value: Any) -> Iterator[Term]:
    for spec, setting in non_defaults(value):
        yield owner, spec.name
        items = setting.values() if isinstance(setting, Mapping) else setting
        for item in items if isinstance(setting, Mapping | tuple) else (setting,):
            if spec.inner:
                yield from _terms_of_object(f"{owner}.{spec.name}", item)
            elif spec.choices:
                yield f"{owner}.{spec.name}", item
    if isinstance(value, Subset):
        for comparison in comparisons(value.filter):
            yield from _terms_of_selector(SELECTOR, HEALTH_ENTRY, comparison.selector)


def _terms_of_selector(owner: str, field: Field, steps: tuple[str, ...]) -> Iterator[Term]:
    if isinstance(field, ListOf):
        yield from _terms_of_selector(owner, field.item, steps)
    elif steps and isinstance(field, MapOf):
        yield from _terms_of_selector(owner, field.item, steps[1:])
    elif steps and isinstance(field, Struct) and steps[0] in field.fields:
        yield owner, steps[0]
        yield from _terms_of_selector(f"{owner}.{steps[0]}", field.fields[steps[0]], steps[1:])
