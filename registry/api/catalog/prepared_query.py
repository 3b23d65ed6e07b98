"""`/v1/query*`: prepared queries, and their execution."""

from typing import Any

import orjson

from weft.answers import Json, omit_empty
from weft.answers import catalog as answers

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
from ...local_services.fields import Fields, decode_object
from ...replica.attempts import rely_on
from ..acl.context import generate_id
from ..http import can_read
from ..http.errors import BadRequest, Forbidden, NameTaken
from ..http.handling import Call, ReadRequest, ReadResult
from ..http.respond import Reply

NOT_FOUND = "Query not found"
TEMPLATE_TYPE = "name_prefix_match"
_EXECUTE = "/execute"
_EXPLAIN = "/explain"


# Reading


def list_all(reading: ReadRequest) -> ReadResult:
    read = reading.state.read(tuple(reading.state[QUERIES].values()), WATCH_QUERIES)
    rows = reading.read_filter.filter(read.rows, _may_list)
    return ReadResult([render_query(row) for row in rows], read.index, read.keys)


def _may_list(may: Authorizer, row: PreparedQuery) -> bool:
    if row.is_named:
        return may.allows("query", row.name, Access.READ)
    return may.allows("acl", "", Access.WRITE)


def get(reading: ReadRequest) -> ReadResult:
    name = reading.name
    if name.endswith(_EXECUTE):
        return _execute(reading, name.removesuffix(_EXECUTE))
    if name.endswith(_EXPLAIN):
        return _explain(reading, name.removesuffix(_EXPLAIN))
    row = reading.state[QUERIES].get((reading.require_name("Missing query ID"),))
    read = reading.state.read(row, WATCH_QUERIES)
    if row is None:
        return ReadResult(None, read.index, read.keys, missing=NOT_FOUND)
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


async def create(call: Call) -> Reply:
    row = _parse_query(call, generate_id(call), None)
    _require_access(call.caller, row, Access.WRITE)
    await _propose(call, row, update=False)
    return call.json({"ID": row.id})


async def update(call: Call) -> Reply:
    query_id = call.require_name("Missing query ID")
    rely_on(QUERIES, query_id)
    old = call.parts.log.view()[QUERIES].get((query_id,))
    if old is not None:
        _require_hiding_name(call.caller, old, Access.WRITE)
    row = _parse_query(call, query_id, old)
    _require_access(call.caller, row, Access.WRITE)
    await _propose(call, row, update=True)
    return Reply()


async def delete(call: Call) -> Reply:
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


def _parse_query(call: Call, query_id: str, old: PreparedQuery | None) -> PreparedQuery:
    """Parses the request's body into a prepared query. Raises Undecodable, BadRequest, TokenUnknown."""
    fields = Fields(decode_object(call.body))
    for name in ("ID", "CreateIndex", "ModifyIndex"):
        fields.raw(name)
    name = fields.text("Name")
    session = fields.text("Session")
    secret = fields.text("Token")
    is_template, regexp, remove = fields.child("Template", _parse_template) or (False, "", False)
    service = fields.child("Service", _parse_service)
    if service is None:
        raise BadRequest("Must provide a Service name to query")
    ttl = fields.child("DNS", lambda dns: dns.text("TTL")) or ""
    fields.reject_unknown()
    document = {"DNS": {"TTL": ttl}, "RemoveEmptyTags": remove, "Service": service}
    return PreparedQuery(
        query_id,
        name,
        session,
        _owner_accessor_id(call, secret, old.owner if old else ""),
        is_template,
        regexp,
        orjson.dumps(document, option=orjson.OPT_SORT_KEYS),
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


def _parse_template(fields: Fields) -> tuple[bool, str, bool]:
    kind = fields.text("Type")
    if kind not in ("", TEMPLATE_TYPE):
        raise BadRequest(f'Template.Type {kind[:40]!r}: must be "{TEMPLATE_TYPE}"')
    return bool(kind), fields.text("Regexp"), fields.boolean("RemoveEmptyTags")


def _parse_service(fields: Fields) -> Json:
    for unsupported in ("SamenessGroup", "Peer", "Namespace", "Partition"):
        if fields.text(unsupported) not in ("", "default"):
            raise BadRequest(f"Service.{unsupported}: is not supported; omit it")
    return {
        "Service": fields.text("Service"),
        "Failover": fields.child("Failover", _parse_failover)
        or {"NearestN": 0, "Datacenters": [], "Targets": []},
        "OnlyPassing": fields.boolean("OnlyPassing"),
        "IgnoreCheckIDs": list(fields.texts("IgnoreCheckIDs")),
        "Near": fields.text("Near"),
        "Tags": list(fields.texts("Tags")),
        "NodeMeta": fields.text_mapping("NodeMeta"),
        "ServiceMeta": fields.text_mapping("ServiceMeta"),
        "Connect": fields.boolean("Connect"),
    }


def _empty_to_null(service: Json) -> Any:
    """Replaces empty lists and maps with None, because Consul returns null for them."""
    nested = {key: _empty_to_null(value) if key == "Failover" else value for key, value in service.items()}
    return {key: None if value in ([], {}) else value for key, value in nested.items()}


def _parse_failover(fields: Fields) -> Json:
    """Parses `Failover`. Raises BadRequest, with Consul's message if Consul has the same check."""
    nearest = fields.integer("NearestN")
    datacenters = list(fields.texts("Datacenters"))
    targets = list(fields.children("Targets", _parse_target))
    if nearest < 0:
        raise BadRequest(f"Bad NearestN '{nearest}', must be >= 0")
    if targets and (nearest or datacenters):
        raise BadRequest("Targets cannot be populated with NearestN or Datacenters")
    return {"NearestN": nearest, "Datacenters": datacenters, "Targets": targets}


def _parse_target(fields: Fields) -> Json:
    peer = fields.text("Peer")
    datacenter = fields.text("Datacenter")
    if bool(peer) == bool(datacenter):
        raise BadRequest(f"{fields.path('Peer')}: a target must have either Peer or Datacenter")
    return {"Peer": peer, "Datacenter": datacenter}


# Execution


def _explain(reading: ReadRequest, name: str) -> ReadResult:
    rendered = _resolve_query(reading, name)
    if isinstance(rendered, ReadResult):
        return rendered
    _require_hiding_name(reading.caller, rendered.query, Access.READ)
    explained = render_query(rendered.query)
    explained["Service"] = _empty_to_null(rendered.document["Service"])
    explained["DNS"] = rendered.document["DNS"]
    return ReadResult(answers.ExplainedQuery(Query=explained), reading.state.index_of(WATCH_QUERIES), ())


def _resolve_query(reading: ReadRequest, name: str) -> Rendered | ReadResult:
    if not name:
        raise BadRequest("Missing query ID")
    rendered = find_query(reading.state, name)
    return rendered or ReadResult(None, reading.state.index_of(WATCH_QUERIES), (), missing=NOT_FOUND)


def _execute(reading: ReadRequest, name: str) -> ReadResult:
    """Executes the query. Returns healthy instances in random order, or by distance if `near` is set."""
    rendered = _resolve_query(reading, name)
    if isinstance(rendered, ReadResult):
        return rendered
    selector: answers.PreparedQueryService = rendered.document["Service"]
    selector["Connect"] = selector["Connect"] or reading.query.boolean("connect")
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
    near = reading.query.text("near") or selector["Near"]
    node = reading.node if near == "_agent" else near
    if node and can_read.node_name(reader.may, node):  # the order reveals the node's position
        ordered = distance.sort_by_distance(state, ordered, node, reading.parts.random)
    limit = reading.query.unsigned("limit") or len(ordered)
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
