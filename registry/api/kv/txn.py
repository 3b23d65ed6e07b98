"""`/v1/txn`: atomic transactions on keys and on the catalog."""

from collections.abc import Mapping
from typing import Any, NoReturn

import orjson
from msgspec.structs import replace

from weft.answers import Json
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
from ...local_services.errors import InvalidDefinition, Undecodable
from ...local_services.fields import Fields, decode_json, read_strict
from ...local_services.registrar import Registrar
from ...local_services.service_definition import NodeRef
from ...local_services.validation import check_node, check_rows
from ..catalog import bodies, permission
from ..http import can_read
from ..http.blocking import await_consistency
from ..http.errors import BadRequest, LimitExceeded
from ..http.handling import Call
from ..http.respond import JSON_TYPE, Reply
from ..http.tenancy import require_default_tenancy
from . import keys

_Verb = kv_pb2.KvOp
_KV_VERBS = {name.lower().replace("_", "-"): number for name, number in _Verb.Verb.items() if number}
_ROW_VERBS = {
    name.removeprefix("ROW_VERB_").lower().replace("_", "-"): number
    for name, number in pb.RowVerb.items()
    if number
}


async def put(call: Call) -> Reply:
    """Runs a transaction. A read-only transaction uses the requested consistency and writes nothing."""
    transaction = _parse_txn(call.body, call.parts.datacenter)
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
    errors = [{"OpIndex": number, "What": what} for number, what in failures]
    return Reply(409, orjson.dumps({"Results": None, "Errors": errors}), JSON_TYPE)


def _render_results(call: Call, results: list[pb.TxnResult]) -> Json:
    shown = (_render_result(call, result) for result in results)
    return {"Results": [rendered for rendered in shown if rendered is not None], "Errors": None}


def _render_result(call: Call, result: pb.TxnResult) -> Json | None:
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
        ops = [
            read_strict(item, f"[{number}]", lambda fields: _parse_op(fields, datacenter))
            for number, item in enumerate(items)
        ]
    except (ConfigError, Undecodable, InvalidDefinition) as error:
        raise BadRequest(f"Failed to parse body: {error}") from None
    return pb.Txn(ops=ops)


def _parse_op(fields: Fields, datacenter: str) -> pb.TxnOp:
    kinds = [name for name in ("KV", "Node", "Service", "Check") if fields.has(name)]
    if len(kinds) != 1:
        raise Undecodable(f"{fields.path('KV')}: must have exactly one of KV, Node, Service and Check")
    readers = {
        "KV": _parse_kv_op,
        "Node": lambda child: _parse_node_op(child, datacenter),
        "Service": lambda child: _parse_service_op(child, datacenter),
        "Check": _parse_check_op,
    }
    op = fields.child(kinds[0], readers[kinds[0]])
    assert op is not None  # `has` found the field
    return op


def _parse_kv_op(fields: Fields) -> pb.TxnOp:
    require_default_tenancy(fields)
    for echoed in ("LockIndex", "CreateIndex", "ModifyIndex"):
        fields.raw(echoed)
    has_key = fields.has("Key")
    key = fields.text("Key")
    value = _parse_value(fields)
    if len(value) > KV_VALUE_BYTES_MAX:
        raise LimitExceeded(
            f'Value for key "{key[:256]}" is too large ({len(value)} > {KV_VALUE_BYTES_MAX} bytes)'
        )
    op = _Verb(
        verb=_parse_verb(fields, _KV_VERBS, "KV"),
        key=key,
        value=value,
        flags=_parse_uint(fields, "Flags"),
        index=_parse_uint(fields, "Index"),
        session=fields.text("Session"),
    )
    if op.verb == _Verb.DELETE_TREE and not has_key:
        raise BadRequest('delete-tree needs a Key; to delete all keys, set it to ""')
    return pb.TxnOp(kv=op)


def _parse_value(fields: Fields) -> bytes:
    raw = fields.raw("Value")
    if not isinstance(raw, str | None):
        raise Undecodable(f"{fields.path('Value')} must be base64")
    return decode_base64(raw or "", fields.path("Value"))


def _parse_uint(fields: Fields, name: str) -> int:
    value = fields.raw(name)
    if value is None:
        return 0
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 2**64:
        raise Undecodable(f"{fields.path(name)} must be an unsigned 64-bit integer")
    return value


def _parse_verb(fields: Fields, verbs: Mapping[str, Any], kind: str) -> Any:
    text = fields.text("Verb")
    if text not in verbs:
        raise Undecodable(f"{fields.path('Verb')}: unknown {kind} verb {text[:40]!r}; use {', '.join(verbs)}")
    return verbs[text]


def _parse_node_op(fields: Fields, datacenter: str) -> pb.TxnOp:
    verb = _parse_verb(fields, _ROW_VERBS, "Node")
    parsed = fields.child(
        "Node", lambda child: (_parse_uint(child, "ModifyIndex"), bodies.parse_node(child, datacenter))
    )
    index, row = parsed or _raise_missing(fields, "Node")
    return pb.TxnOp(node=node_to_pb(row), verb=verb, index=index)


def _parse_service_op(fields: Fields, datacenter: str) -> pb.TxnOp:
    verb = _parse_verb(fields, _ROW_VERBS, "Service")
    home = NodeRef(fields.text("Node"), datacenter)
    parsed = fields.child(
        "Service", lambda child: (_parse_uint(child, "ModifyIndex"), bodies.parse_service(child, home))
    )
    index, row = parsed or _raise_missing(fields, "Service")
    return pb.TxnOp(service=service_to_pb(row), verb=verb, index=index)


def _parse_check_op(fields: Fields) -> pb.TxnOp:
    verb = _parse_verb(fields, _ROW_VERBS, "Check")
    parsed = fields.child(
        "Check", lambda child: (_parse_uint(child, "ModifyIndex"), bodies.parse_check(child, ""))
    )
    index, row = parsed or _raise_missing(fields, "Check")
    return pb.TxnOp(check=check_to_pb(row), verb=verb, index=index)


def _raise_missing(fields: Fields, name: str) -> NoReturn:
    raise Undecodable(f"{fields.path(name)} is missing")
