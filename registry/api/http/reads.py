"""Reads of the catalog: from a parsed request to its reply."""

from collections.abc import Callable
from typing import cast

from msgspec import Struct
from msgspec.structs import replace

from weft.kernel.codes import Code, Coded

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.caller import UNRESTRICTED, Caller, ReadFilter
from ...catalog.state import State
from ...filter.expression import Row
from ...identity.admission import Authenticate
from ...identity.authenticator import resolve_caller
from ...replica.port import Log
from . import blocking
from .audit import AuditContext
from .compression import CompressibleBody
from .handling import Dependencies, ReadHandler, ReadRequest, ReadResult
from .permission import GuardKind
from .query import Consistency, Query
from .read_cache import ReadCache, cache_key
from .respond import JSON_TYPE, Reply, json_reply
from .route import Route

_DISCOVERY = ("/v1/health/service/", "/v1/health/connect/")


class ParsedRead(Struct, frozen=True):
    """A parsed read request. It holds no catalog state and no resolved rights."""

    route: Route
    name: str
    query: Query
    options: blocking.QueryOptions
    matches: Callable[[Row], bool]
    body: bytes
    peer: str  # "" for this cluster


class Reads:
    def __init__(
        self, parts: Dependencies, with_peer_age: Callable[[ReadResult, str, Caller], ReadResult]
    ) -> None:
        self._parts = parts
        self._with_peer_age = with_peer_age
        self._cache = ReadCache()

    async def read(self, request: ParsedRead, authorize: Authenticate, source: str) -> Reply:
        """Serves a read. A blocking query checks the token's current rights each time it wakes."""
        caller: Caller
        read_filter: ReadFilter

        def run_read(state: State) -> ReadResult:
            nonlocal caller, read_filter
            caller = authorize(state)
            answer, read_filter = self._read_cached(request, state, caller)
            return answer

        parts = self._parts
        answer, consistency = await blocking.read(
            parts.log,
            run_read,
            request.options,
            random=parts.random,
            monotonic=parts.clock.monotonic,
            parked=lambda: parts.limits.watch_slot(caller.accessor_id, source),
        )
        if request.peer:
            answer = self._with_peer_age(answer, request.peer, caller)
        return mark_filtered(self._build_reply(answer, request.query, consistency), caller, read_filter)

    def _read_cached(
        self, request: ParsedRead, state: State, caller: Caller
    ) -> tuple[ReadResult, ReadFilter]:
        route = request.route
        name = request.name
        query = request.query
        read_filter = ReadFilter(caller)
        key = None
        if route.is_cached:
            key = cache_key(route.path, name, query, _cache_authorizer(request, caller.may))
        if key and (cached := self._cache.get(key, state)):
            read_filter.has_filtered = cached.left_out
            return cached.answer, read_filter
        reading = ReadRequest(
            state, query, name, self._parts, caller, read_filter, request.matches, request.body
        )
        answer = cast(ReadHandler, route.handler)(reading)
        if key:
            pretty = query.flag("pretty")
            answer = self._cache.put(key, answer, left_out=read_filter.has_filtered, pretty=pretty)
        return answer, read_filter

    def _build_reply(self, answer: ReadResult, query: Query, consistency: Consistency) -> Reply:
        headers = {
            **answer.headers,
            **query_meta(self._parts.log, answer.index),
            "X-Consul-Effective-Consistency": str(consistency),
            "X-Consul-Query-Backend": "blocking-query",
        }
        if answer.missing is not None:
            return Reply(404, answer.missing.encode(), headers=headers | Coded(Code.NOT_FOUND).headers())
        if answer.content_type:
            return Reply(200, answer.body, answer.content_type, headers)
        if isinstance(answer.body, CompressibleBody):
            return Reply(200, answer.body.plain, JSON_TYPE, headers, encoded=answer.body)
        return json_reply(answer.body, pretty=query.flag("pretty"), headers=headers)


def _cache_authorizer(request: ParsedRead, may: Authorizer) -> Authorizer:
    """Returns the authorizer under which a read is cached: `may`, or else the unrestricted one.

    All tokens that may read every service and node, as each service's own token does, get the same local
    instances from service discovery. So they share one cache entry.
    """
    is_discovery = request.route.path.startswith(_DISCOVERY) and not request.peer
    sees_all = is_discovery and all(may.allows_all(resource, Access.READ) for resource in ("service", "node"))
    return UNRESTRICTED.may if sees_all else may


def authorize_route(
    parts: Dependencies, route: Route, name: str, secret: str, context: AuditContext, state: State
) -> Caller:
    """Resolves the token and checks the route's guard. Raises TokenUnknown, PermissionDenied."""
    if route.guard.kind is GuardKind.OPEN:
        return UNRESTRICTED
    caller = resolve_caller(parts.callers, state, secret)
    context.trail.record_caller(caller)
    route.guard.check(caller, name, parts.agent.node.name)
    return caller


def query_meta(log: Log, index: int) -> dict[str, str]:
    knows_leader, last_contact_s = log.leader_contact()
    return {
        "X-Consul-Index": str(max(index, 1)),
        "X-Consul-KnownLeader": "true" if knows_leader else "false",
        "X-Consul-LastContact": str(int(last_contact_s * 1000)),
    }


def mark_filtered(reply: Reply, caller: Caller, read_filter: ReadFilter) -> Reply:
    """Adds a header that says ACLs filtered the results. As in Consul, anonymous callers do not get it."""
    if not read_filter.has_filtered or caller.is_anonymous:
        return reply
    return replace(reply, headers={**reply.headers, "X-Consul-Results-Filtered-By-ACLs": "true"})
