"""Declares the parameters of queries and paths. A route lists them, and its handler reads them by `of`."""

from collections.abc import Callable
from typing import Annotated, Any

from msgspec import Struct

from weft.answers import Duration, Schema

from .errors import BadRequest
from .query import Query

Unsigned = Annotated[int, Schema("uint64")]


class Parameter[T](Struct, frozen=True):
    name: str
    about: str
    hint: Any  # its type in OpenAPI; None for a flag
    read: Callable[[Query, str], T]
    is_needed: bool = False  # OpenAPI requires it; the handler refuses its absence

    def of(self, query: Query) -> T:
        return self.read(query, self.name)

    def is_in(self, query: Query) -> bool:
        return query.flag(self.name)


def text(name: str, about: str, *, is_needed: bool = False) -> Parameter[str]:
    """It also describes `{name}` in a path, whose value is `call.name`."""
    return Parameter(name, about, str, Query.text, is_needed)


def texts(name: str, about: str) -> Parameter[tuple[str, ...]]:
    return Parameter(name, about, list[str], Query.all)


def flag(name: str, about: str) -> Parameter[bool]:
    """Any value turns it on, also `false`."""
    return Parameter(name, about, None, Query.flag)


def boolean(name: str, about: str) -> Parameter[bool]:
    return Parameter(name, about, bool, Query.boolean)


def unsigned(name: str, about: str) -> Parameter[int | None]:
    return Parameter(name, about, Unsigned, Query.unsigned)


def choice(name: str, about: str, *choices: str) -> Parameter[str]:
    """The first choice is the default."""

    def read(query: Query, name: str) -> str:
        chosen = query.text(name) if query.flag(name) else choices[0]
        if chosen not in choices:
            raise BadRequest(f"Invalid {name}: the parameter must be {' or '.join(choices)}")
        return chosen

    return Parameter(name, about, Annotated[str, Schema(f"enum({','.join(choices)})")], read)


CONSISTENT = flag("consistent", "The leader asks a majority before it answers.")
DC = text("dc", "This cluster's datacenter. Any other gets 500.")
FILTER = text("filter", 'An expression that rows must satisfy, such as `Meta.env == "prod"`.')
INDEX = Parameter(
    "index",
    "Block until the answer's `X-Consul-Index` is above this one.",
    Unsigned,
    lambda query, _: query.index(),
)
MAX_STALE = Parameter(
    "max_stale",
    "Like `stale`, if the server has heard from the leader within this time.",
    Duration,
    lambda query, _: query.max_stale_s(),
)
NOTE = text("note", "The reason, for the history and the audit log.")
PEER = text("peer", "Read what this peer exports to this cluster.")
PRETTY = flag("pretty", "Indent the JSON.")
STALE = flag("stale", "Any server may answer, also without a leader.")
WAIT = Parameter(
    "wait", "How long to block, 5m by default and 10m at most.", Duration, lambda query, _: query.wait_s()
)
