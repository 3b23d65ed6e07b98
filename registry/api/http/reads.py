"""Reads of the catalog: from a parsed request to its reply."""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple, cast

from ...acl.access import Access
from ...acl.authorizer import Authorizer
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
    def __init__(self, parts: Parts, with_peer_age: Callable[[Answer, str, Caller], Answer]) -> None:
        self._parts = parts
        self._with_peer_age = with_peer_age
        self._cache = ReadCache()

    async def read(self, request: ParsedRead, source: str, context: AuditContext) -> Reply:
        """Serves a read. A blocking query checks the token's current rights each time it wakes."""
        caller = EVERYBODY
        read_filter = ReadFilter(caller)

        def look(state: State) -> Answer:
            nonlocal caller, read_filter
            caller = admit(self._parts, request.route, request.name, request.secret, state, context)
            answer, read_filter = self._look(request, state, caller)
            return answer

        parts = self._parts
        answer, consistency = await blocking.read(
            parts.log,
            look,
            request.options,
            draw=parts.draw,
            monotonic=parts.clock.monotonic,
            parked=lambda: parts.limits.watch(caller.accessor_id, source),
        )
        if peer := request.query.peer():
            answer = self._with_peer_age(answer, peer, caller)
        return mark_filtered(
            self._reply(answer, request.query, consistency, parts.log.status()), caller, read_filter
        )

    def _look(self, request: ParsedRead, state: State, caller: Caller) -> tuple[Answer, ReadFilter]:
        route, name, query, _, keeps, body, _ = request
        read_filter = ReadFilter(caller)
        key = (
            key_of(route.path, name, query, _fingerprint(route, query, caller.may))
            if route.is_cached
            else None
        )
        if key and (cached := self._cache.find(key, state)):
            read_filter.left_out = cached.left_out
            return cached.answer, read_filter
        reading = ReadRequest(state, query, name, self._parts, caller, read_filter, keeps, body)
        answer = cast(ReadHandler, route.handler)(reading)
        if key:
            answer = self._cache.keep(key, answer, left_out=read_filter.left_out, pretty=query.flag("pretty"))
        return answer, read_filter

    def _reply(self, answer: Answer, query: Query, consistency: Consistency, status: Status) -> Reply:
        headers = {
            **answer.headers,
            **query_meta(status, answer.index),
            "X-Consul-Effective-Consistency": consistency.value,
            "X-Consul-Query-Backend": "blocking-query",
        }
        if answer.missing is not None:
            return Reply(404, answer.missing.encode(), headers=headers)
        if answer.content_type:
            return Reply(200, answer.body, answer.content_type, headers)
        if isinstance(answer.body, Encoded):
            return Reply(200, answer.body.plain, JSON_TYPE, headers, encoded=answer.body)
        return json_reply(answer.body, pretty=query.flag("pretty"), headers=headers)


def _fingerprint(route: Route, query: Query, may: Authorizer) -> Authorizer:
    """All tokens that may read every service and node, as each service's own does, get the same instances."""
    is_discovery = route.path.startswith(("/v1/health/service/", "/v1/health/connect/")) and not query.peer()
    sees_all = is_discovery and all(may.allows_all(it, Access.READ) for it in ("service", "node"))
    return EVERYBODY.may if sees_all else may


def admit(parts: Parts, route: Route, name: str, secret: str, state: State, context: AuditContext) -> Caller:
    """Resolves the token and checks the route's guard. Raises TokenUnknown, PermissionDenied."""
    if route.guard.how is GuardKind.OPEN:
        return EVERYBODY
    caller = caller_of(parts.callers, state, secret)
    context.trail.note_caller(caller)
    route.guard.check(caller, name, parts.agent.node.name)
    return caller


def query_meta(status: Status, index: int) -> dict[str, str]:
    return {
        "X-Consul-Index": str(max(index, 1)),
        "X-Consul-KnownLeader": "true" if status.leader else "false",
        "X-Consul-LastContact": str(int(status.last_contact_s * 1000)),
    }


def mark_filtered(reply: Reply, caller: Caller, read_filter: ReadFilter) -> Reply:
    """Adds a header that says ACLs filtered the results. As in Consul, anonymous callers do not get it."""
    if not read_filter.left_out or caller.is_anonymous:
        return reply
    return replace(reply, headers={**reply.headers, "X-Consul-Results-Filtered-By-ACLs": "true"})
