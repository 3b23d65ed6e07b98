"""Prepared queries and their templates."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import orjson

from weft.formats.regex import InvalidPattern, compile_pattern
from weft.pb.catalog.v1 import query_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import Conflict, InvalidCommand, InvalidSession, NotFound
from .. import limits, rules
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import State, WatchKey
from ..table import Table
from .sessions import SESSIONS, Session

QUERIES_MAX = 10_000
"""The most prepared queries. It can be high, because a look-up's cost depends only on the name's length."""

_FIELDS = ("id", "name", "session", "owner", "template", "regexp", "definition")
_NAMES = r"name\.full|name\.prefix|name\.suffix|agent\.segment"
_PLACEHOLDER = re.compile(rf"\$\{{\s*(?:({_NAMES})|match\(\s*(\d{{1,2}})\s*\))\s*\}}")
_ANY_PLACEHOLDER = re.compile(r"\$\{[^}]*\}?")


@dataclass(frozen=True, slots=True)
class PreparedQuery:
    id: str
    name: str = ""  # for a template, the prefix of the names that it matches
    session: str = ""  # the query is deleted when this session ends
    owner: str = ""  # the accessor id of the token that the query runs with; "" uses the caller's token
    template: bool = False
    regexp: str = ""
    definition: bytes = b""  # JSON of {"Service", "DNS", "RemoveEmptyTags"}
    indexes: Indexes = NO_INDEXES

    @property
    def is_named(self) -> bool:
        """Whether the query can be found by name. A template always can: an empty prefix matches any name."""
        return bool(self.name) or self.template

    @property
    def folded_name(self) -> str:
        return self.name.lower()


WATCH_QUERIES: WatchKey = ("queries",)
QUERIES = Table(
    Layout("query", PreparedQuery, unshared=("id",)),
    place=12,
    key=("id",),
    watches=lambda _: (WATCH_QUERIES,),
)
QUERIES_BY_NAME = QUERIES.index("template", "name", where="is_named")
QUERIES_BY_FOLDED_NAME = QUERIES.index("template", "folded_name", "name", where="is_named")
QUERIES_BY_SESSION = QUERIES.index("session", "id", where="session")


# Changes


def set_query(stamp: Stamp, row: PreparedQuery, *, update: bool = False) -> Command:
    """Builds the command that stores a prepared query. It fails with Conflict if the name is taken or, with
    `update`, with NotFound for an unknown id."""
    command = new_command(stamp)
    fields = {name: getattr(row, name) for name in _FIELDS}
    command.set_query.CopyFrom(query_pb2.SetQuery(query=query_pb2.PreparedQuery(**fields), update=update))
    return command


def delete_query(stamp: Stamp, query_id: str) -> Command:
    """Builds the command that deletes a query. Its result is "deleted", or "" if there was no such query."""
    command = new_command(stamp)
    command.delete_query.id = query_id
    return command


@handles("set_query")
def _apply_set_query(draft: Draft, command: query_pb2.SetQuery) -> str:
    row = PreparedQuery(**{name: getattr(command.query, name) for name in _FIELDS})
    old = draft.state[QUERIES].get((row.id,))
    if command.update and old is None:
        raise NotFound("Query not found")
    if not command.update and old is not None:
        raise Conflict(f"ID {row.id}: is used by another query")
    other = draft.state[QUERIES_BY_NAME].get((row.template, row.name)) if row.is_named else None
    if other and other.id != row.id:
        raise Conflict(f"name {row.name[:128]!r} aliases an existing query name")
    if row.session and (row.session,) not in draft.state[SESSIONS]:
        raise InvalidSession(f'invalid session "{row.session[:64]}"')
    if old is None and len(draft.state[QUERIES]) >= QUERIES_MAX:
        raise InvalidCommand(f"there are {QUERIES_MAX} queries already; delete some")
    draft.put(QUERIES, row)
    return row.id


@handles("delete_query")
def _apply_delete_query(draft: Draft, command: query_pb2.DeleteQuery) -> str:
    return "deleted" if draft.delete_key(QUERIES, command.id) else ""


@on_delete(SESSIONS)
def _delete_with_session(draft: Draft, session: Session) -> None:
    draft.delete(QUERIES, *draft.state[QUERIES_BY_SESSION].prefix((session.id,)))


# Validation


@validates("set_query")
def _validate_query(command: query_pb2.SetQuery) -> None:
    row = command.query
    rules.check_uuid("ID", row.id)
    rules.check_length("Name", row.name, limits.LABEL_BYTES_MAX)
    refuse_unless(len(row.definition) <= limits.JSON_BYTES_MAX, "Service: is too large")
    refuse_unless(row.template or not row.regexp, "Template.Regexp: is of templates only")
    document = _parse_definition(row.definition)
    name = document.get("Service", {}).get("Service")
    refuse_unless(isinstance(name, str) and name, "Must provide a Service name to query")
    if row.regexp:
        try:
            compile_pattern(row.regexp)
        except InvalidPattern as error:
            raise InvalidCommand(f"Template.Regexp: {error}") from None
    if row.template:
        _check_placeholders(document)


def _parse_definition(definition: bytes) -> dict[str, Any]:
    try:
        document = orjson.loads(definition)
    except orjson.JSONDecodeError:
        document = None
    if not isinstance(document, dict) or not isinstance(document.get("Service"), dict):
        raise InvalidCommand("Service: must be an object")
    return document


def _check_placeholders(value: Any) -> None:
    if isinstance(value, str):
        for place in _ANY_PLACEHOLDER.findall(value):
            refuse_unless(
                _PLACEHOLDER.fullmatch(place),
                f"Template: {place[:64]!r} is unknown; "
                "use ${name.full}, ${name.prefix}, ${name.suffix} or ${match(N)}",
            )
    elif isinstance(value, dict):
        for child in value.values():
            _check_placeholders(child)
    elif isinstance(value, list):
        for child in value:
            _check_placeholders(child)


# Reads


@dataclass(frozen=True, slots=True)
class Rendered:
    """A query with its template filled in. `document` is JSON of {"Service", "DNS"}."""

    query: PreparedQuery
    document: dict[str, Any]


def query_by_name(state: State, name: str, *, template: bool) -> PreparedQuery | None:
    """Finds a query by name, ignoring case. An exact match wins, since older versions allowed `a` and `A`."""
    exact = state[QUERIES_BY_NAME].get((template, name))
    return exact or next(state[QUERIES_BY_FOLDED_NAME].prefix((template, name.lower())), None)


def find_query(state: State, name: str) -> Rendered | None:
    row = state[QUERIES].get((name.lower(),)) or query_by_name(state, name, template=False)
    if row is not None and not row.template:
        return Rendered(row, orjson.loads(row.definition))
    if row is not None:
        return _render_template(row, row.name)
    for length in range(min(len(name), limits.LABEL_BYTES_MAX), -1, -1):
        if template := query_by_name(state, name[:length], template=True):
            return _render_template(template, name)
    return None


def _render_template(row: PreparedQuery, name: str) -> Rendered:
    document = orjson.loads(row.definition)
    matches = compile_pattern(row.regexp).search_groups(name) if row.regexp else ()
    values = {
        "name.full": name,
        "name.prefix": row.name,
        "name.suffix": name[len(row.name) :],
        "agent.segment": "",
    }

    def fill(place: re.Match[str]) -> str:
        if place[1]:
            return values[place[1]]
        number = int(place[2])
        return matches[number] if number < len(matches) else ""

    rendered = _map_strings(document, lambda text: _PLACEHOLDER.sub(fill, text))
    if rendered.get("RemoveEmptyTags"):
        service = rendered["Service"]
        service["Tags"] = [tag for tag in service.get("Tags", []) if tag]
    return Rendered(row, rendered)


def _map_strings(value: Any, fill: Callable[[str], str]) -> Any:
    if isinstance(value, str):
        return fill(value)
    if isinstance(value, list):
        return [_map_strings(child, fill) for child in value]
    if isinstance(value, dict):
        return {key: _map_strings(child, fill) for key, child in value.items()}
    return value
