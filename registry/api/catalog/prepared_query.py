"""`/v1/query*`: prepared queries, and their execution."""

from typing import Annotated, Any

import orjson

from weft.answers import Json, omit_empty
from weft.answers import catalog as answers
from weft.answers.intentions import Created

from ...acl.access import Access
from ...acl.authorizer import Authorizer
from ...acl.caller import Caller, ReadFilter
from ...acl.imports import may_read_imported
from ...acl.secrets import HIDDEN
from ...catalog import distance, query_rows
from ...catalog.imported import fail_over, peer_state
from ...catalog.render import render_health_entry
from ...catalog.tables.prepared_queries import (
    QUERIES,
    WATCH_QUERIES,
    PreparedQuery,
    Rendered,
    delete_query,
    find_query,
    query_by_name,
    set_query,
)
from ...errors import Conflict
from ...replica.attempts import rely_on
from ..http import can_read, parameters
from ..http.declare import Routes
from ..http.errors import Forbidden, NameTaken
from ..http.handling import Call, ReadRequest, ReadResult
from ..http.operation import NOT_FOUND, Rights, Sees
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.query import Query
from ..http.respond import Reply
from ..ids import generate_id
from .common_parameters import (
    NEAR,
    SEES_INSTANCES,
)
from .query_bodies import TEMPLATE_TYPE, PreparedQueryBody, to_definition

UNKNOWN = "Query not found"

ROUTES = Routes("catalog")
_ID = parameters.text("id", "The query's `ID`.")
_ID_OR_NAME = parameters.text("id", "The query's `ID` or `Name`.")
_LIMIT = parameters.Parameter("limit", "The most instances to return.", int, Query.unsigned)
_CONNECT = parameters.boolean("connect", "Return the service's proxies and native instances.")
_EXECUTING = (SEES_INSTANCES, _ID_OR_NAME, NEAR, _LIMIT, _CONNECT, NOT_FOUND)
_MAY_READ = Rights("`query:read` on its name, if it has one")
_MAY_WRITE = Rights("`query:write` on its name, if it has one")
_SEES = Sees("named queries with `query:read`, and the others with `acl:write`")
_One = Annotated[list[answers.PreparedQuery], "A list of one."]


# Reading


@ROUTES.add("GET /v1/query", PER_ROW, list[answers.PreparedQuery], _SEES)
def list_all(reading: ReadRequest) -> ReadResult:
    """List prepared queries."""
    read = reading.state.read(tuple(reading.state[QUERIES].values()), WATCH_QUERIES)
    rows = reading.read_filter.filter(read.rows, _may_list)
    return ReadResult([render_query(row) for row in rows], read.index, read.keys)


def _may_list(may: Authorizer, row: PreparedQuery) -> bool:
    if row.is_named:
        return may.allows("query", row.name, Access.READ)
    return may.allows("acl", "", Access.WRITE)


@ROUTES.add("GET /v1/query/{id}", IN_HANDLER, _One, _MAY_READ, _ID, NOT_FOUND)
def get(reading: ReadRequest) -> ReadResult:
    """Read a prepared query."""
    row = reading.state[QUERIES].get((reading.require_name("Missing query ID"),))
    read = reading.state.read(row, WATCH_QUERIES)
    if row is None:
        return ReadResult(None, read.index, read.keys, missing=UNKNOWN)
    _require_hiding_name(reading.caller, row, Access.READ)
    return ReadResult([render_query(row)], read.index, read.keys)


def render_query(row: PreparedQuery) -> answers.PreparedQuery:
    document = orjson.loads(row.definition)
    return {
        "ID": row.id,
        "Name": row.name,
        "Session": row.session,
        "Token": HIDDEN if row.owner else "",
        "Template": {
            "Type": TEMPLATE_TYPE if row.template else "",
            "Regexp": row.regexp,
            "RemoveEmptyTags": bool(document.get("RemoveEmptyTags")),
        },
        "Service": _empty_to_null(document["Service"]),
        "DNS": document["DNS"],
        "CreateIndex": row.indexes.create,
        "ModifyIndex": row.indexes.modify,
    }


# Writing


@ROUTES.add("POST /v1/query", IN_HANDLER, Created, _MAY_WRITE)
async def create(call: Call, body: PreparedQueryBody) -> Reply:
    """Create a prepared query."""
    row = _to_query(call, body, generate_id(call), None)
    _require_access(call.caller, row, Access.WRITE)
    await _propose(call, row, update=False)
    return call.json(Created(ID=row.id))


@ROUTES.add("PUT /v1/query/{id}", IN_HANDLER, None, _MAY_WRITE, _ID, NOT_FOUND)
async def update(call: Call, body: PreparedQueryBody) -> Reply:
    """Update a prepared query.

    Keeping its `Token` by sending `<hidden>` needs `acl:write`. Leaving it out removes it.
    """
    query_id = call.require_name("Missing query ID")
    rely_on(QUERIES, query_id)
    old = call.parts.log.view()[QUERIES].get((query_id,))
    if old is not None:
        _require_hiding_name(call.caller, old, Access.WRITE)
    row = _to_query(call, body, query_id, old)
    _require_access(call.caller, row, Access.WRITE)
    await _propose(call, row, update=True)
    return Reply()


@ROUTES.add("DELETE /v1/query/{id}", IN_HANDLER, None, _MAY_WRITE, _ID)
async def delete(call: Call) -> Reply:
    """Delete a prepared query."""
    query_id = call.require_name("Missing query ID")
    rely_on(QUERIES, query_id)
    old = call.parts.log.view()[QUERIES].get((query_id,))
    if old is not None:
        _require_hiding_name(call.caller, old, Access.WRITE)
        await call.parts.writer.propose(lambda stamp: delete_query(stamp, query_id))
    return Reply()


async def _propose(call: Call, row: PreparedQuery, *, update: bool) -> None:
    other = query_by_name(call.parts.log.view(), row.name, template=row.template) if row.is_named else None
    if other and other.id != row.id:
        raise NameTaken(f"name {row.name[:128]!r} aliases an existing query name")
    try:
        await call.parts.writer.propose(lambda stamp: set_query(stamp, row, update=update))
    except Conflict as conflict:
        raise NameTaken(str(conflict)) from None


def _require_access(caller: Caller, row: PreparedQuery, access: Access) -> None:
    """Requires `access` to a named query. As in Consul, an unnamed query is open to anyone with its id."""
    if row.is_named:
        caller.require("query", row.name, access)


def _require_hiding_name(caller: Caller, row: PreparedQuery, access: Access) -> None:
    """Requires `access` to a named query that the client looked up by its id. Raises PermissionDenied.

    The error reveals the query's name only to a caller who may read the query.
    """
    if row.is_named:
        caller.require_hiding_name("query", row.name, access)


def _to_query(call: Call, body: PreparedQueryBody, query_id: str, old: PreparedQuery | None) -> PreparedQuery:
    """Raises BadRequest, TokenUnknown, PermissionDenied."""
    definition = to_definition(body)
    template = body["Template"]
    owner = _owner_accessor_id(call, body["Token"], old.owner if old else "")
    return PreparedQuery(
        query_id, body["Name"], body["Session"], owner, bool(template["Type"]), template["Regexp"], definition
    )


def _owner_accessor_id(call: Call, secret: str, before: str) -> str:
    """Returns the accessor id of the query's token. Storing the secret would expose it in the log.

    An update may keep the existing token only if the caller uses that token or has acl:write.
    """
    authenticator = call.parts.server.authenticator
    if not secret or authenticator is None:
        return ""
    if secret == HIDDEN:
        if before and before != call.caller.accessor_id:
            call.caller.require("acl", "", Access.WRITE)
        return before
    return authenticator.caller(call.parts.log.view(), secret).accessor_id


def _empty_to_null(service: Json) -> Any:
    """Replaces empty lists and maps with None, because Consul returns null for them."""
    nested = {key: _empty_to_null(value) if key == "Failover" else value for key, value in service.items()}
    return {key: None if value in ([], {}) else value for key, value in nested.items()}


# Execution


@ROUTES.add(
    "GET /v1/query/{id}/explain", IN_HANDLER, answers.ExplainedQuery, _MAY_READ, _ID_OR_NAME, NOT_FOUND
)
def explain(reading: ReadRequest) -> ReadResult:
    """Fill in a query's template."""
    rendered = _resolve_query(reading)
    if isinstance(rendered, ReadResult):
        return rendered
    _require_hiding_name(reading.caller, rendered.query, Access.READ)
    explained = render_query(rendered.query)
    explained["Service"] = _empty_to_null(rendered.document["Service"])
    explained["DNS"] = rendered.document["DNS"]
    return ReadResult(answers.ExplainedQuery(Query=explained), reading.state.index_of(WATCH_QUERIES), ())


def _resolve_query(reading: ReadRequest) -> Rendered | ReadResult:
    rendered = find_query(reading.state, reading.require_name("Missing query ID"))
    return rendered or ReadResult(None, reading.state.index_of(WATCH_QUERIES), (), missing=UNKNOWN)


@ROUTES.add("GET /v1/query/{id}/execute", IN_HANDLER, answers.QueryResult, *_EXECUTING)
def execute(reading: ReadRequest) -> ReadResult:
    """Run a prepared query.

    A query with a `Token` runs with the rights of that token.
    """
    rendered = _resolve_query(reading)
    if isinstance(rendered, ReadResult):
        return rendered
    selector: answers.PreparedQueryService = rendered.document["Service"]
    selector["Connect"] = selector["Connect"] or _CONNECT.of(reading.query)
    reader = _effective_caller(reading, rendered.query)
    read_filter = reading.read_filter if reader is reading.caller else ReadFilter(reader)
    rows = read_filter.filter(query_rows.matching_instances(reading.state, selector), can_read.entry)
    state = reading.state
    peer = ""
    datacenter = reading.parts.datacenter
    failovers = 0 if rows else query_rows.count_failovers(selector, datacenter)
    if not rows and may_read_imported(reader.may, "service", "node"):
        ended = fail_over(state, selector, datacenter)
        rows = list(ended.entries)
        peer = ended.peer
        failovers = ended.tried
        state = peer_state(state, peer, rows)
    ordered = sorted(rows, key=lambda _: reading.parts.random())
    near = NEAR.of(reading.query) or selector["Near"]
    node = reading.node if near == "_agent" else near
    if node and can_read.node_name(reader.may, node):  # the order reveals the node's position
        ordered = distance.sort_by_distance(state, ordered, node, reading.parts.random)
    limit = _LIMIT.of(reading.query) or len(ordered)
    body: answers.QueryResult = {
        "Service": selector["Service"],
        "Nodes": [render_health_entry(row, state, peer) for row in ordered[:limit]],
        "DNS": rendered.document["DNS"],
        "Datacenter": "" if peer else datacenter,
        "PeerName": peer,
        "Failovers": failovers,
    }
    return ReadResult(omit_empty(body, "PeerName"), reading.state.index_of(WATCH_QUERIES), ())


def _effective_caller(reading: ReadRequest, query: PreparedQuery) -> Caller:
    """Returns the identity that runs the query: the query's stored token if any, else the request's token.
    Raises Forbidden if the query's token was deleted."""
    authenticator = reading.parts.server.authenticator
    if not query.owner or authenticator is None:
        return reading.caller
    owner = authenticator.by_accessor(reading.state, query.owner)
    if owner is None:
        raise Forbidden("ACL not found")
    return owner
