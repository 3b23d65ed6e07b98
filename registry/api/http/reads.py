"""Reads of the catalog: from a parsed request to its reply."""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple, cast

from ...acl.caller import EVERYBODY, Caller, ReadFilter
from ...catalog.state import State
from ...filter.expression import Row
from ...identity.authenticator import caller_of
from ...replica.port import Status
from . import blocking
from .audit import AuditContext
from .compression import Encoded
from .handling import Answer, Parts, ReadHandler, ReadRequest
from .permission import GuardKind
from .query import Consistency, Query
from .read_cache import ReadCache, key_of
from .respond import JSON_TYPE, Reply, json_reply
from .route import Route


class ParsedRead(NamedTuple):
    """A parsed read request. It holds no catalog state and no resolved rights."""

    route: Route
    name: str
    query: Query
    options: blocking.QueryOptions
    keeps: Callable[[Row], bool]
    body: bytes
    secret: str  # the token's secret


class Reads:
    """Answers the reads of one process."""

    def __init__(self, parts: Parts, with_peer_age: Callable[[Answer, str, Caller], Answer]) -> None:
        self._parts = parts
        self._with_peer_age = with_peer_age
        self._cache = ReadCache()

    async def read(self, asked: ParsedRead, source: str, noted: AuditContext) -> Reply:
        """Resolves the token for each attempt, so a blocking query uses the rights at the time it ends."""
        caller = EVERYBODY
        read_filter = ReadFilter(caller)

        def look(state: State) -> Answer:
            nonlocal caller, read_filter
            caller = admit(self._parts, asked.route, asked.name, asked.secret, state, noted)
            found, read_filter = self._look(asked, state, caller)
            return found

        parts = self._parts
        found, sure = await blocking.read(
            parts.log,
            look,
            asked.options,
            draw=parts.draw,
            monotonic=parts.clock.monotonic,
            parked=lambda: parts.limits.watch(caller.accessor_id, source),
        )
        if peer := asked.query.peer():
            found = self._with_peer_age(found, peer, caller)
        return sifted(self._reply(found, asked.query, sure, parts.log.status()), caller, read_filter)

    def _look(self, asked: ParsedRead, state: State, caller: Caller) -> tuple[Answer, ReadFilter]:
        route, name, query, _, keeps, body, _ = asked
        read_filter = ReadFilter(caller)
        key = key_of(route.path, name, query, caller.may) if route.is_kept else None
        if key and (kept := self._cache.find(key, state)):
            read_filter.left_out = kept.left_out
            return kept.answer, read_filter
        reading = ReadRequest(state, query, name, self._parts, caller, read_filter, keeps, body)
        found = cast(ReadHandler, route.handler)(reading)
        if key:
            found = self._cache.keep(key, found, left_out=read_filter.left_out, pretty=query.flag("pretty"))
        return found, read_filter

    def _reply(self, found: Answer, query: Query, consistency: Consistency, status: Status) -> Reply:
        headers = {
            **found.headers,
            **query_meta(status, found.index),
            "X-Consul-Effective-Consistency": consistency.value,
            "X-Consul-Query-Backend": "blocking-query",
        }
        if found.missing is not None:
            return Reply(404, found.missing.encode(), headers=headers)
        if found.content_type:
            return Reply(200, found.body, found.content_type, headers)
        if isinstance(found.body, Encoded):
            return Reply(200, found.body.plain, JSON_TYPE, headers, encoded=found.body)
        return json_reply(found.body, pretty=query.flag("pretty"), headers=headers)


def admit(parts: Parts, route: Route, name: str, secret: str, state: State, noted: AuditContext) -> Caller:
    """Raises TokenUnknown, PermissionDenied. An open route is open to every token, known or not."""
    if route.guard.how is GuardKind.OPEN:
        return EVERYBODY
    caller = caller_of(parts.callers, state, secret)
    noted.trail.note_caller(caller)
    route.guard.check(caller, name, parts.agent.node.name)
    return caller


def query_meta(status: Status, index: int) -> dict[str, str]:
    return {
        "X-Consul-Index": str(max(index, 1)),
        "X-Consul-KnownLeader": "true" if status.leader else "false",
        "X-Consul-LastContact": str(int(status.last_contact_s * 1000)),
    }


def sifted(reply: Reply, caller: Caller, read_filter: ReadFilter) -> Reply:
    """Adds a header if ACLs removed rows. As in Consul, anonymous callers do not get the header."""
    if not read_filter.left_out or caller.is_anonymous:
        return reply
    return replace(reply, headers={**reply.headers, "X-Consul-Results-Filtered-By-ACLs": "true"})
