"""Transactions: operations on keys, nodes, services and checks. All of them apply, or none."""

import base64
from collections.abc import Callable
from functools import partial

import orjson

from weft.kernel.steps import Steps
from weft.pb.catalog.v1 import kv_pb2, state_pb2, txn_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import CommandRefused, Conflict, InvalidCommand, NotFound, TransactionRefused
from ..command import Stamp, handles, new_command
from ..draft import Draft
from ..rows import Indexes
from ..rules import refuse_unless
from ..tables.checks import CHECKS, Check, check_from_pb, check_to_pb, put_check, validate_check
from ..tables.kv import KV, KeyValue, delete_tree, run_op, scan_prefix, validate_op
from ..tables.nodes import NODES, Node, node_from_pb, node_to_pb, put_node, validate_node
from ..tables.services import SERVICES, Service, service_from_pb, service_to_pb, validate_service_on

TXN_OPS_MAX = 128
"""The most operations per transaction, as in Consul."""

TXN_RESULT_BYTES_MAX = 2 * 1024 * 1024
"""The size limit for the results of a write transaction, which the leader sends as one message."""

_Verb = kv_pb2.KvOp
_Results = Steps[list[txn_pb2.TxnResult]]
Failures = list[tuple[int, str]]
"""The index and the error message of each failed operation."""

READS = frozenset(
    (
        *(_Verb.GET, _Verb.GET_OR_EMPTY, _Verb.GET_TREE),
        *(_Verb.CHECK_INDEX, _Verb.CHECK_SESSION, _Verb.CHECK_NOT_EXISTS),
    )
)
_CONFLICT_MESSAGES = {
    _Verb.CAS: 'failed to set key "{}", index is stale',
    _Verb.DELETE_CAS: 'failed to delete key "{}", index is stale',
    _Verb.LOCK: 'failed to lock key "{}", lock is already held',
    _Verb.UNLOCK: 'failed to unlock key "{}", lock isn\'t held, or is held by another session',
}
_NO_RESULT = (_Verb.DELETE, _Verb.DELETE_CAS)
# These verbs read only the row's key.
BY_ID = (txn_pb2.ROW_VERB_GET, txn_pb2.ROW_VERB_DELETE, txn_pb2.ROW_VERB_DELETE_CAS)


def build_txn(stamp: Stamp, transaction: txn_pb2.Txn) -> Command:
    """Builds a transaction's command, which fails with TransactionRefused if any operation fails.
    `decode_results` decodes the command's result."""
    command = new_command(stamp)
    command.txn.CopyFrom(transaction)
    return command


def is_read(op: txn_pb2.TxnOp) -> bool:
    return op.kv.verb in READS if op.HasField("kv") else op.verb == txn_pb2.ROW_VERB_GET


@handles("txn")
def _apply_txn(draft: Draft, command: txn_pb2.Txn) -> Steps[str]:
    results, failures = yield from run_ops(draft, command)
    if failures:
        raise TransactionRefused(orjson.dumps(failures).decode())
    encoded = txn_pb2.TxnResults(results=results).SerializeToString(deterministic=True)
    refuse_unless(
        len(encoded) <= TXN_RESULT_BYTES_MAX,
        f"the results have {len(encoded)} bytes; read at most {TXN_RESULT_BYTES_MAX} at once",
    )
    return base64.b64encode(encoded).decode()


def run_ops(draft: Draft, command: txn_pb2.Txn) -> Steps[tuple[list[txn_pb2.TxnResult], Failures]]:
    """Runs the operations in order, and returns their results and failures. Each operation sees the changes
    of earlier ones. Raises InvalidCommand for too many operations."""
    refuse_unless(
        len(command.ops) <= TXN_OPS_MAX,
        f"Transaction contains too many operations ({len(command.ops)} > {TXN_OPS_MAX})",
    )
    results: list[txn_pb2.TxnResult] = []
    failures: Failures = []
    for number, op in enumerate(command.ops):
        try:
            results += yield from _dispatch_op(draft, op)
        except CommandRefused as refusal:
            failures.append((number, str(refusal)))
    return results, failures


def decode_failures(refusal: TransactionRefused) -> Failures:
    failures: Failures = [(number, what) for number, what in orjson.loads(str(refusal))]
    return failures


def decode_results(value: str) -> list[txn_pb2.TxnResult]:
    return list(txn_pb2.TxnResults.FromString(base64.b64decode(value)).results)


def _dispatch_op(draft: Draft, op: txn_pb2.TxnOp) -> _Results:
    match op.WhichOneof("row"):
        case "kv":
            return (yield from _run_kv_op(draft, op.kv))
        case "node":
            return _run_node_op(draft, op)
        case "service":
            return _run_service_op(draft, op)
        case "check":
            return _run_check_op(draft, op)
    raise InvalidCommand("unknown operation: use KV, Node, Service or Check")


def _run_kv_op(draft: Draft, op: kv_pb2.KvOp) -> _Results:
    validate_op(op)
    if op.verb == _Verb.DELETE_TREE:
        yield from delete_tree(draft, op.key)
        return []
    if op.verb == _Verb.GET_TREE:
        return [_kv_result(row) for row in scan_prefix(draft.state, op.key)]
    old = draft.state[KV].get((op.key,))
    if op.verb in READS:
        return _read_key(op, old)
    if not run_op(draft, op):
        raise Conflict(_CONFLICT_MESSAGES[op.verb].format(op.key))
    row = draft.state[KV].get((op.key,))
    return [_kv_result(row, with_value=False)] if row and op.verb not in _NO_RESULT else []


def _read_key(op: kv_pb2.KvOp, old: KeyValue | None) -> list[txn_pb2.TxnResult]:
    if op.verb == _Verb.CHECK_NOT_EXISTS:
        if old:
            raise Conflict(f'key "{op.key}" exists')
        return []
    if op.verb == _Verb.GET_OR_EMPTY:
        return [_kv_result(old or KeyValue(op.key))]
    if old is None:
        what = {
            _Verb.CHECK_INDEX: "failed to check index, ",
            _Verb.CHECK_SESSION: "failed to check session, ",
        }
        raise NotFound(f'{what.get(op.verb, "")}key "{op.key}" doesn\'t exist')
    if op.verb == _Verb.CHECK_INDEX and old.indexes.modify != op.index:
        raise Conflict(
            f'failed index check for key "{op.key}", current modify index {old.indexes.modify} != {op.index}'
        )
    if op.verb == _Verb.CHECK_SESSION and old.session != op.session:
        raise Conflict(
            f'failed session check for key "{op.key}", current session "{old.session}" != "{op.session}"'
        )
    return [_kv_result(old, with_value=op.verb == _Verb.GET)]


def _kv_result(row: KeyValue, *, with_value: bool = True) -> txn_pb2.TxnResult:
    return txn_pb2.TxnResult(
        kv=kv_pb2.KeyValue(
            key=row.key,
            value=row.value if with_value else b"",
            flags=row.flags,
            session=row.session,
            lock_index=row.lock_index,
            indexes=state_pb2.Indexes(create=row.indexes.create, modify=row.indexes.modify),
        )
    )


def _run_node_op(draft: Draft, op: txn_pb2.TxnOp) -> list[txn_pb2.TxnResult]:
    row = node_from_pb(op.node)

    def put() -> None:
        validate_node(row)
        put_node(draft, row)

    stored = _run_row_op(
        op,
        f'node "{row.name[:128]}"',
        lambda: draft.state[NODES].get((row.name,)),
        put,
        partial(draft.delete, NODES),
    )
    return [txn_pb2.TxnResult(node=node_to_pb(stored))] if stored else []


def _run_service_op(draft: Draft, op: txn_pb2.TxnOp) -> list[txn_pb2.TxnResult]:
    row = service_from_pb(op.service)

    def put() -> None:
        validate_service_on(_require_node(draft, row.node), row)
        draft.put(SERVICES, row)

    stored = _run_row_op(
        op,
        f'service "{row.id[:256]}" on node "{row.node[:128]}"',
        lambda: draft.state[SERVICES].get((row.node, row.id)),
        put,
        partial(draft.delete, SERVICES),
    )
    return [txn_pb2.TxnResult(service=service_to_pb(stored))] if stored else []


def _run_check_op(draft: Draft, op: txn_pb2.TxnOp) -> list[txn_pb2.TxnResult]:
    row = check_from_pb(op.check)

    def put() -> None:
        _require_node(draft, row.node)
        validate_check(row)
        put_check(draft, row)

    stored = _run_row_op(
        op,
        f'check "{row.id[:256]}" on node "{row.node[:128]}"',
        lambda: draft.state[CHECKS].get((row.node, row.id)),
        put,
        partial(draft.delete, CHECKS),
    )
    return [txn_pb2.TxnResult(check=check_to_pb(stored))] if stored else []


def _require_node(draft: Draft, name: str) -> Node:
    node = draft.state[NODES].get((name,))
    if node is None:
        raise NotFound(f'node "{name[:128]}" doesn\'t exist')
    return node


def _run_row_op[R: (Node, Service, Check)](
    op: txn_pb2.TxnOp,
    what: str,
    get: Callable[[], R | None],
    put: Callable[[], None],
    drop: Callable[[R], None],
) -> R | None:
    """Runs one set, get or delete of a transaction, with its compare-and-set, through the given callbacks.

    Returns the resulting row, or None after a deletion. `what` names the row in error messages.
    """
    old = get()
    indexes = old.indexes if old else Indexes()
    match op.verb:
        case txn_pb2.ROW_VERB_SET:
            put()
        case txn_pb2.ROW_VERB_CAS:
            if indexes.modify != op.index:
                raise Conflict(f"failed to set {what}, index is stale")
            put()
        case txn_pb2.ROW_VERB_GET:
            if old is None:
                raise NotFound(f"{what} doesn't exist")
        case txn_pb2.ROW_VERB_DELETE | txn_pb2.ROW_VERB_DELETE_CAS:
            if op.verb == txn_pb2.ROW_VERB_DELETE_CAS and (old is None or indexes.modify != op.index):
                raise Conflict(f"failed to delete {what}, index is stale")
            if old:
                drop(old)
            return None
        case _:
            raise InvalidCommand(f"unknown verb {op.verb} of {what}")
    return get()
