"""`/v1/txn`: atomic transactions on keys and on the catalog."""

from collections.abc import Mapping
from typing import Annotated, Any, NotRequired, TypedDict

import orjson
from msgspec.structs import replace

from weft.answers import Base64
from weft.answers.kv import TxnError, TxnOutcome, TxnResult
from weft.answers.marks import NEEDED, Limit, ReadBy, Reading, ReadLater
from weft.formats.json_body import Undecodable, decode_json
from weft.formats.reader import RefusedField, read
from weft.kernel.errors import ConfigError
from weft.kernel.text import decode_base64
from weft.pb.catalog.v1 import kv_pb2
from weft.pb.catalog.v1 import txn_pb2 as pb

from ...acl.access import Access
from ...catalog.cross_table import txn
from ...catalog.cross_table.txn import TXN_OPS_MAX
from ...catalog.cross_table.txn import build_txn as txn_command
from ...catalog.draft import Draft
from ...catalog.render import render_catalog_check, render_node, render_service
from ...catalog.rows import Indexes
from ...catalog.schema import new_draft
from ...catalog.state import State
from ...catalog.tables.checks import CHECKS, check_from_pb, check_to_pb
from ...catalog.tables.kv import KV_VALUE_BYTES_MAX, KeyValue
from ...catalog.tables.nodes import NODES, node_from_pb, node_to_pb
from ...catalog.tables.services import SERVICES, service_from_pb, service_to_pb
from ...errors import NotReady, TransactionRefused
from ...local_services.authorization import authorize_register
from ...local_services.errors import InvalidDefinition
from ...local_services.registrar import Registrar
from ...local_services.service_definition import NodeRef
from ...local_services.validation import check_node, check_rows
from ..catalog import bodies, permission
from ..http import can_read
from ..http.blocking import await_consistency
from ..http.declare import Routes
from ..http.errors import BadRequest, LimitExceeded
from ..http.handling import Call
from ..http.operation import Rights, Status
from ..http.parameters import CONSISTENT, Unsigned
from ..http.permission import IN_HANDLER
from ..http.respond import JSON_TYPE, Reply
from ..http.route import Outage
from ..http.tenancy import Tenancy
from . import keys

ROUTES = Routes("kv")
_Verb = kv_pb2.KvOp
_KV_VERBS = {name.lower().replace("_", "-"): number for name, number in _Verb.Verb.items() if number}
_ROW_VERBS = {
    name.removeprefix("ROW_VERB_").lower().replace("_", "-"): number
    for name, number in pb.RowVerb.items()
    if number
}


def _unsigned(value: object, path: str) -> int:
    if type(value) is not int or not 0 <= value < 2**64:
        raise Undecodable(f"{path} must be an unsigned 64-bit integer")
    return value


_RowVerb = Annotated[str, NEEDED, "`set`, `cas`, `get`, `delete` or `delete-cas`."]


@Reading(ignores=("LockIndex", "CreateIndex", "ModifyIndex"))
class _KvOp(Tenancy):
    Verb: Annotated[
        str,
        NEEDED,
        "`set`, `cas`, `lock`, `unlock`, `get`, `get-or-empty`, `get-tree`, `check-index`, `check-session`, "
        "`check-not-exists`, `delete`, `delete-tree` or `delete-cas`.",
    ]
    Key: NotRequired[str]
    Session: str
    Value: Annotated[Base64, Limit(None)]
    Flags: Annotated[Unsigned, ReadBy(_unsigned)]
    Index: Annotated[Unsigned, ReadBy(_unsigned)]


class _NodeOp(TypedDict):
    Verb: _RowVerb
    Node: NotRequired[Annotated[bodies.NodeBody, NEEDED]]


class _ServiceOp(TypedDict):
    Verb: _RowVerb
    Node: str
    Service: NotRequired[Annotated[bodies.ServiceBody, NEEDED]]


class _CheckOp(TypedDict):
    Verb: _RowVerb
    Check: NotRequired[Annotated[bodies.HealthCheckBody, NEEDED]]


class TxnOperation(TypedDict, total=False):
    """Give one of the four."""

    KV: _KvOp
    Node: _NodeOp
    Service: _ServiceOp
    Check: _CheckOp


INLINE = (_KvOp, _NodeOp, _ServiceOp, _CheckOp)


@ROUTES.add(
    "PUT /v1/txn",
    IN_HANDLER,
    TxnOutcome,
    Rights(
        "those of each operation, which are `key:read`, `key:list`, `key:write`, `node:read`, `node:write`, "
        "`service:read` or `service:write`"
    ),
    CONSISTENT,
    Status(409, Annotated[TxnOutcome, "An operation has failed."]),
    outage=Outage.STALE,
)
async def put(call: Call, body: Annotated[bytes, ReadLater(list[TxnOperation])]) -> Reply:
    """Run a transaction.

    All operations take effect, or none. The consistency parameters apply if it only reads.
    """
    transaction = _parse_txn(body, call.parts.datacenter)
    if all(map(txn.is_read, transaction.ops)):
        return await _run_read_only(call, transaction)
    if not call.is_current:
        call.parts.server.admission.refuse_if_behind()
        raise NotReady("the cluster has no leader; retry later")
    state = call.parts.log.view()
    _authorize_all(call, state, transaction)
    if failures := _missing_session_errors(transaction):
        return _conflict_reply(failures)
    try:
        result = await call.parts.writer.propose(lambda stamp: txn_command(stamp, transaction))
    except TransactionRefused as refusal:
        return _conflict_reply(txn.decode_failures(refusal))
    return call.json(_render_results(call, txn.decode_results(result.value)))


def _missing_session_errors(transaction: pb.Txn) -> txn.Failures:
    """Returns a failure for each lock or unlock without a session. An unlock without a session would
    otherwise overwrite any unlocked key."""
    locks = (_Verb.LOCK, _Verb.UNLOCK)
    ops = enumerate(transaction.ops)
    return [(number, keys.MISSING_SESSION) for number, op in ops if op.kv.verb in locks and not op.kv.session]


async def _run_read_only(call: Call, transaction: pb.Txn) -> Reply:
    query = call.query
    log = call.parts.log
    consistency = await await_consistency(log, query.consistency(call.headers), query.max_stale_s())
    state = log.view()
    status = log.status()
    _authorize_all(call, state, transaction)
    results, failures = _dry_run(new_draft(state, state.index, state.time_ms), transaction)
    headers = {
        "X-Consul-KnownLeader": "true" if status.leader else "false",
        "X-Consul-LastContact": str(int(status.last_contact_s * 1000)),
        "X-Consul-Effective-Consistency": consistency.value,
    }
    if failures:
        return replace(_conflict_reply(failures), headers=headers)
    return call.json(_render_results(call, results), headers)


def _dry_run(draft: Draft, transaction: pb.Txn) -> tuple[list[pb.TxnResult], txn.Failures]:
    """Runs the operations without yielding, on a draft that is never committed."""
    steps = txn.run_ops(draft, transaction)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            outcome: tuple[list[pb.TxnResult], txn.Failures] = end.value
            return outcome


def _conflict_reply(failures: txn.Failures) -> Reply:
    errors = [TxnError(OpIndex=number, What=what) for number, what in failures]
    return Reply(409, orjson.dumps(TxnOutcome(Results=None, Errors=errors)), JSON_TYPE)


def _render_results(call: Call, results: list[pb.TxnResult]) -> TxnOutcome:
    shown = (_render_result(call, result) for result in results)
    return {"Results": [rendered for rendered in shown if rendered is not None], "Errors": None}


def _render_result(call: Call, result: pb.TxnResult) -> TxnResult | None:
    keep = call.read_filter.filter
    match result.WhichOneof("row"):
        case "kv":
            row = _kv_from_pb(result.kv)
            return {"KV": keys.render_key(row)} if keep([row], keys.may_read) else None
        case "node":
            node = node_from_pb(result.node)
            return {"Node": render_node(node)} if keep([node], can_read.node) else None
        case "service":
            service = service_from_pb(result.service)
            return {"Service": render_service(service)} if keep([service], can_read.service) else None
        case _:
            check = check_from_pb(result.check)
            shown = render_catalog_check(check, call.parts.log.view())
            return {"Check": shown} if keep([check], can_read.check) else None


def _kv_from_pb(row: kv_pb2.KeyValue) -> KeyValue:
    indexes = Indexes(row.indexes.create, row.indexes.modify)
    return KeyValue(row.key, row.value, row.flags, row.session, row.lock_index, indexes)


# Permission


def _authorize_all(call: Call, state: State, transaction: pb.Txn) -> None:
    """Raises PermissionDenied unless the caller may run every operation of the transaction. Each operation is
    authorised against the state after the operations before it. Also rewrites each health check in the
    transaction, to restrict it to the caller's rights."""
    draft = new_draft(state, state.index, state.time_ms)
    who = Registrar(call.caller, call.is_local)
    for op in transaction.ops:
        _authorize_op(call, draft.state, op)
        if op.HasField("kv") or txn.is_read(op):
            continue
        if op.HasField("check"):
            (check,) = who.restrict([check_from_pb(op.check)], (), draft.state)
            op.check.CopyFrom(check_to_pb(check))
        _dry_run(draft, pb.Txn(ops=[op]))


def _authorize_op(call: Call, state: State, op: pb.TxnOp) -> None:
    caller = call.caller
    if op.HasField("kv"):
        keys.authorize(caller, op.kv.verb, op.kv.key, key_list_policy=call.parts.key_list_policy)
    elif op.verb == pb.ROW_VERB_GET:
        _authorize_read(call, state, op)
    elif op.verb in (pb.ROW_VERB_DELETE, pb.ROW_VERB_DELETE_CAS):
        permission.require_delete(caller, state, *_target_ids(op))
    elif op.HasField("node"):
        permission.require_node_name(caller, state, op.node.name)
        check_node(state, node_from_pb(op.node))
    else:
        services = [service_from_pb(op.service)] if op.HasField("service") else []
        checks = [] if services else [check_from_pb(op.check)]
        authorize_register(caller, state, services, checks)
        node = state[NODES].get((_target_ids(op)[0],))
        check_rows(state, node.address if node else "", services, checks)


def _authorize_read(call: Call, state: State, op: pb.TxnOp) -> None:
    node, service_id, check_id = _target_ids(op)
    service = state[SERVICES].get((node, service_id)) if service_id else None
    check = state[CHECKS].get((node, check_id)) if check_id else None
    name = service.name if service else check.service_name if check else ""
    if name:
        call.caller.require_hiding_name("service", name, Access.READ)
    else:
        call.caller.require("node", node, Access.READ)


def _target_ids(op: pb.TxnOp) -> tuple[str, str, str]:
    if op.HasField("node"):
        return op.node.name, "", ""
    if op.HasField("service"):
        return op.service.node, op.service.id, ""
    return op.check.node, "", op.check.id


# The body


def _parse_txn(body: bytes, datacenter: str) -> pb.Txn:
    """Parses a request body into a transaction. Raises BadRequest, LimitExceeded."""
    try:
        items = decode_json(body)
        if not isinstance(items, list):
            raise Undecodable("the body must be a list of operations")
        if len(items) > TXN_OPS_MAX:
            raise LimitExceeded(f"Transaction contains too many operations ({len(items)} > {TXN_OPS_MAX})")
        operations = read(list[TxnOperation], items)
        ops = [_to_op(operation, datacenter, f"[{at}].") for at, operation in enumerate(operations)]
    except (ConfigError, Undecodable, RefusedField, InvalidDefinition) as error:
        raise BadRequest(f"Failed to parse body: {error}") from None
    return pb.Txn(ops=ops)


def _to_op(body: TxnOperation, datacenter: str, prefix: str) -> pb.TxnOp:
    if len(body) != 1:
        raise Undecodable(f"{prefix}KV: must have exactly one of KV, Node, Service and Check")
    if "KV" in body:
        return _to_kv_op(body["KV"], f"{prefix}KV.")
    (kind,) = body
    return _to_row_op(body.get(kind), kind, datacenter, f"{prefix}{kind}.")


def _to_kv_op(body: _KvOp, prefix: str) -> pb.TxnOp:
    key = body.get("Key", "")
    value = decode_base64(body["Value"], f"{prefix}Value")
    if len(value) > KV_VALUE_BYTES_MAX:
        raise LimitExceeded(
            f'Value for key "{key[:256]}" is too large ({len(value)} > {KV_VALUE_BYTES_MAX} bytes)'
        )
    verb = _verb(body["Verb"], _KV_VERBS, "KV", prefix)
    if verb == _Verb.DELETE_TREE and "Key" not in body:
        raise BadRequest('delete-tree needs a Key; to delete all keys, set it to ""')
    op = _Verb(
        verb=verb, key=key, value=value, flags=body["Flags"], index=body["Index"], session=body["Session"]
    )
    return pb.TxnOp(kv=op)


def _to_row_op(body: Any, kind: str, datacenter: str, prefix: str) -> pb.TxnOp:
    """`kind` is Node, Service or Check. The operation has its row under that name."""
    verb = _verb(body["Verb"], _ROW_VERBS, kind, prefix)
    if (row := body.get(kind)) is None:
        raise Undecodable(f"{prefix}{kind} is missing")
    prefix += f"{kind}."
    index = _unsigned(row.get("ModifyIndex", 0), f"{prefix}ModifyIndex")
    if kind == "Node":
        return pb.TxnOp(node=node_to_pb(bodies.to_node(row, row["Meta"], datacenter)), verb=verb, index=index)
    if kind == "Check":
        return pb.TxnOp(check=check_to_pb(bodies.to_check(row, "", prefix)), verb=verb, index=index)
    service = bodies.to_service(row, NodeRef(body["Node"], datacenter), prefix)
    return pb.TxnOp(service=service_to_pb(service), verb=verb, index=index)


def _verb(text: str, verbs: Mapping[str, Any], kind: str, prefix: str) -> Any:
    if text not in verbs:
        raise Undecodable(f"{prefix}Verb: unknown {kind} verb {text[:40]!r}; use {', '.join(verbs)}")
    return verbs[text]
