"""Gives the commands of earlier releases the result that they had then. No other file knows their versions.

A small cluster never takes a snapshot, so its data is nothing but such commands, among them refused ones.
Beside a server of the previous release, today's writes carry its version and come this way too.

Today's handler does the work wherever it can. Whoever changes what a handler stores, or what it or a
validator accepts, adds a name to `Since` with today's COMMAND_VERSION, keeps the old result here, and records
a sample log.
"""

from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from enum import IntEnum
from functools import cache, partial

from weft.kernel.steps import Steps
from weft.pb.catalog.v1 import acl_pb2, acme_pb2, command_pb2, enrolment_pb2, txn_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.catalog.v1.state_pb2 import Node, Service
from weft.protocol.transparent import TRANSPARENT

from ..config_entries.errors import InvalidEntry
from ..config_entries.kinds import decode_entry
from ..config_entries.service_intentions import ServiceIntentions
from ..errors import Conflict, InvalidCommand, TransactionRefused
from . import rules
from .cross_table.acl import check_as_read
from .cross_table.history import add_change, add_revisions, record_change
from .cross_table.lasting_revocations import keep_revocations
from .cross_table.login_tokens import end_tokens_with_rule
from .cross_table.peerings import reconcile_after_restore
from .cross_table.running import keep_running
from .cross_table.txn import BY_ID
from .draft import Draft, Relations, on_delete
from .handlers import run_handler, validate
from .restore import take_part
from .rows import expect_modify_index
from .rules import META_KEY, is_host
from .schema import TRIGGERS, WATCHES
from .state import State
from .tables.acl_auth_methods import OIDC
from .tables.acl_tokens import check_first_bootstrap
from .tables.acme_orders import ACME_ORDERS, ORDER_FIELDS, get_order
from .tables.authority import read_authority
from .tables.autopilot import check_autopilot_index
from .tables.change_watches import CHANGE_WATCHES, RUNNING_WATCHES
from .tables.checks import require_check
from .tables.cluster_version import version_of
from .tables.intentions import INTENTION_DEFAULTS, INTENTIONS, Intention
from .tables.join_tokens import JoinToken
from .tables.last_restore import LAST_RESTORE, LastRestore, record_restore
from .tables.makers import record_maker
from .tables.members import admit_agent, check_name_available, remove_dead_holder, remove_member
from .tables.peerings import PEERINGS, Peering
from .tables.secret_generations import SECRET_GENERATIONS
from .tables.services import GATEWAY_KINDS
from .tables.shared_roles import TOKEN_BLOCKS, require_peering
from .tables.spare_certificates import update_spares
from .tags import are_long_tags

SHORT_TXN_OPS_MAX = 64


class Since(IntEnum):
    """The version from which commands have today's result. Up to 0.5.0, each feature had its own."""

    WIDE_NAMES = LONG_TRANSACTIONS = 19
    GATEWAYS = 20
    TRANSPARENT_PROXIES = 21
    REMOVALS_RECORDED = RESTORES_RECORDED = 25
    LONG_TAGS = 26
    JWT_WITHOUT_SOURCES = 31
    FOLDERS = 33
    ORDERED_INTENTIONS = 34
    GLOBAL_LOGINS = 35
    RENEWAL_TIMES = SPARE_CERTIFICATES = 36
    RESTORES_KEEP_RUNNING = 39
    LASTING_BLOCKS = 42
    OIDC = 43
    DEAD_NAMES_REUSED = 45
    NAMESAKES_REFUSED = RESTORES_KEEP_REVOCATIONS = 46
    REVISED_VERDICTS = 48
    RESTORES_KEEP_SECRETS_REVOKED = 50
    TOKENS_END_WITH_RULES = 50
    FREE_TEXTS = 50
    SECRET_GENERATIONS = 51


def run_as_then(draft: Draft, before: State, command: Command) -> Steps[str]:
    """Applies the command to a draft that has `relations_as_then`. Raises CommandRefused."""
    _refuse_as_then(before, command)
    _validate_as_then(draft, command)
    value = yield from _handle_as_then(draft, command)
    if max(command.version, version_of(before)) < Since.SECRET_GENERATIONS:  # the table was empty until then
        draft.delete(SECRET_GENERATIONS, *draft.state[SECRET_GENERATIONS].values())
    if command.HasField("author"):
        number = yield from _record_change_as_then(draft, before, command)
        value = number if command.HasField("apply_entries") else value
    if command.HasField("maker"):
        record_maker(draft, command)
    if command.version >= Since.SPARE_CERTIFICATES:
        update_spares(draft, before)
    return value


# What was refused then, and is accepted today


def _refuse_as_then(state: State, command: Command) -> None:
    """Without this, a write that its client saw refused would appear at the next start."""
    if len(command.txn.ops) > SHORT_TXN_OPS_MAX and command.version < Since.LONG_TRANSACTIONS:
        raise InvalidCommand("Transaction contains too many operations")
    if command.version < max(_versions_needed(command), default=0):
        reason = "the Weft that took this write did not support it"
        raise TransactionRefused("[]") if command.HasField("txn") else InvalidCommand(reason)
    ending = command.end_watch if command.HasField("end_watch") else command.apply_entries.verdict
    has_ended = (ending.number,) in state[CHANGE_WATCHES] and (ending.number,) not in state[RUNNING_WATCHES]
    if has_ended and command.version < Since.REVISED_VERDICTS:
        raise Conflict(f"the watch of change {ending.number} has ended")


def _validate_as_then(draft: Draft, command: Command) -> None:
    """Invalid input entered the log, and its handler refused it. Some looked for a conflict first."""
    try:
        validate(command)
    except InvalidCommand:
        match command.WhichOneof("body"):
            case "bootstrap_acl":
                check_first_bootstrap(draft.state, command.bootstrap_acl)
            case "set_acl":
                check_as_read(draft, command.set_acl)
            case "configure_autopilot":
                check_autopilot_index(draft.state, command.configure_autopilot)
            case "configure_ca":
                expect_modify_index(
                    read_authority(draft.state).rows.indexes, command.configure_ca.expected_index
                )
            case "update_check":
                update = command.update_check
                check = require_check(draft, update.node, update.check_id)
                expect_modify_index(check.indexes, update.expected_modify_index)
        raise


def _versions_needed(command: Command) -> Iterator[int]:
    match command.WhichOneof("body"):
        case "register":
            yield from _needed_by_rows(command.register)
        case "txn":
            for op in command.txn.ops:
                if op.verb not in BY_ID and not op.HasField("kv"):
                    yield from _needed_by_rows(_as_registration(op))
        case "create_session" if not rules.NAME.fullmatch(command.create_session.session.node):
            yield Since.WIDE_NAMES
        case "bootstrap_acl":
            yield from _needed_by_acl(acl_pb2.SetAcl(tokens=[command.bootstrap_acl.token]))
        case "set_acl":
            yield from _needed_by_acl(command.set_acl)
        case "set_config_entry" | "apply_entries" if command.version < Since.JWT_WITHOUT_SOURCES:
            if not all(entry.sources for entry in _intentions_entries(command)):
                yield Since.JWT_WITHOUT_SOURCES


def _as_registration(op: txn_pb2.TxnOp) -> command_pb2.Register:
    return command_pb2.Register(
        node=op.node if op.HasField("node") else None,
        services=[op.service] if op.HasField("service") else [],
        checks=[op.check] if op.HasField("check") else [],
    )


def _needed_by_rows(rows: command_pb2.Register) -> Iterator[int]:
    if rows.HasField("node") and not (rows.node.address and rules.NAME.fullmatch(rows.node.name)):
        yield Since.WIDE_NAMES
    if not all(check.name for check in rows.checks):
        yield Since.WIDE_NAMES
    if free_text_in(rows.node) or any(map(free_text_in, rows.services)):
        yield Since.FREE_TEXTS
    for service in rows.services:
        if "/" in service.name:
            yield Since.WIDE_NAMES
        if service.kind in GATEWAY_KINDS:
            yield Since.GATEWAYS
        if service.proxy.mode == TRANSPARENT:
            yield Since.TRANSPARENT_PROXIES
        if are_long_tags(service.tags):
            yield Since.LONG_TAGS


def _needed_by_acl(rows: acl_pb2.SetAcl) -> Iterator[int]:
    if any(token.accessor_id != token.accessor_id.lower() for token in rows.tokens):
        yield Since.WIDE_NAMES
    for method in rows.auth_methods:
        if method.token_locality == "global":
            yield Since.GLOBAL_LOGINS
        if method.type == OIDC:
            yield Since.OIDC


def _intentions_entries(command: Command) -> Iterator[ServiceIntentions]:
    writes = (write.body for write in command.apply_entries.writes if not write.keeps)
    for body in filter(None, (command.set_config_entry.body, *writes)):
        with suppress(InvalidEntry):  # the handler refuses it
            if isinstance(entry := decode_entry(body), ServiceIntentions):
                yield entry


# What had another result then


def _handle_as_then(draft: Draft, command: Command) -> Steps[str]:
    version = command.version
    match command.WhichOneof("body"):
        case "set_config_entry" | "apply_entries" if version < Since.ORDERED_INTENTIONS:
            return (yield from _write_unordered(draft, command))
        case "set_acme_order" if version < Since.RENEWAL_TIMES:
            return (yield from _set_order_without_renewal_times(draft, command))
        case "restore" if version < Since.RESTORES_KEEP_SECRETS_REVOKED:
            return (yield from _restore(draft, command.restore, version))
        case "redeem_join_token" if version < Since.NAMESAKES_REFUSED:
            return admit_agent(draft, command.redeem_join_token, partial(_claim_exact_name, version))
        case "remove_agent" if version < Since.REMOVALS_RECORDED:
            return remove_member(draft, command.remove_agent.node)
        case "share_roles" if version < Since.LASTING_BLOCKS and _is_unblocking(command.share_roles):
            require_peering(draft.state, command.share_roles.peer)
            draft.delete_key(TOKEN_BLOCKS, command.share_roles.peer, command.share_roles.token)
            return ""
    return (yield from run_handler(draft, command))


def _is_unblocking(consent: acl_pb2.ShareRoles) -> bool:
    return consent.withdraws and consent.HasField("token")


def _write_unordered(draft: Draft, command: Command) -> Steps[str]:
    """Intentions kept their positions, and new ones got none. The handler moves no row without a position."""
    destinations = [entry.name for entry in _intentions_entries(command)]

    def rows() -> list[Intention]:
        return [row for name in destinations for row in draft.state[INTENTIONS].prefix((name,))]

    positions = {INTENTIONS.key(row): row.position for row in rows()}
    for row in rows():
        draft.amend(INTENTIONS, replace(row, position=0))
    value = yield from run_handler(draft, command)
    for row in rows():
        draft.amend(INTENTIONS, replace(row, position=positions.get(INTENTIONS.key(row), 0)))
    return value


def _set_order_without_renewal_times(draft: Draft, command: Command) -> Steps[str]:
    """The command left the fields from `issued_ms` on as they were."""
    old = get_order(draft.state, command.set_acme_order.name)
    later = {name: getattr(old, name) for name in ORDER_FIELDS[ORDER_FIELDS.index("issued_ms") :]}
    whole = Command(set_acme_order=acme_pb2.SetAcmeOrder(**later))
    whole.MergeFrom(command)
    value = yield from run_handler(draft, whole)
    draft.amend(ACME_ORDERS, replace(get_order(draft.state, old.name), issued_index=old.issued_index))
    return value


def _restore(draft: Draft, command: command_pb2.Restore, version: int) -> Steps[str]:
    before = yield from take_part(draft, command)
    if before is None:
        return ""
    if version >= Since.RESTORES_KEEP_RUNNING:
        record_restore(draft, before, command.id.hex())
        record = draft.state[LAST_RESTORE]
        if record and before.cluster != draft.state.cluster and version < Since.RESTORES_KEEP_REVOCATIONS:
            draft.put_single(LAST_RESTORE, replace(record, unrecorded_until_ms=0))
    elif version >= Since.RESTORES_RECORDED:
        draft.put_single(LAST_RESTORE, LastRestore(draft.index))
    yield from reconcile_after_restore(draft, before, command.id.hex())
    if version >= Since.RESTORES_KEEP_RUNNING:
        yield from keep_running(draft, before)
    if version >= Since.RESTORES_KEEP_REVOCATIONS:
        yield from keep_revocations(draft, before)
    return ""


def _claim_exact_name(
    version: int, draft: Draft, command: enrolment_pb2.RedeemJoinToken, token: JoinToken
) -> None:
    if version >= Since.DEAD_NAMES_REUSED:
        remove_dead_holder(draft, command, token)
    check_name_available(draft, token, command.node)


def _record_change_as_then(draft: Draft, before: State, command: Command) -> Steps[str]:
    if command.version >= Since.FOLDERS:
        return (yield from record_change(draft, before, command))
    revisions = yield from add_revisions(draft, before, command)
    if command.apply_entries.HasField("watch"):
        command = deepcopy(command)
        for name in ("profiles", "called", "blind", "undoes_doubt", "undoes_slower"):
            command.apply_entries.watch.ClearField(name)
    return (yield from add_change(draft, before, command, revisions))


@on_delete(INTENTIONS)
def _delete_jwt_with_last_intention(draft: Draft, row: Intention) -> None:
    if not draft.state[INTENTIONS].has_prefix((row.destination,)):
        draft.delete_key(INTENTION_DEFAULTS, row.destination)


@on_delete(PEERINGS)
def _delete_blocks_with_peering(draft: Draft, peering: Peering) -> None:
    draft.delete(TOKEN_BLOCKS, *draft.state[TOKEN_BLOCKS].prefix((peering.name,)))


@cache
def relations_as_then(version: int) -> Relations:
    """Returns the triggers that ran at this version."""
    ended = (
        (Since.JWT_WITHOUT_SOURCES, _delete_jwt_with_last_intention),
        (Since.LASTING_BLOCKS, _delete_blocks_with_peering),
    )
    later = (end_tokens_with_rule,) if version < Since.TOKENS_END_WITH_RULES else ()
    kept = (trigger for trigger in TRIGGERS if trigger not in later)
    return Relations([*kept, *(trigger for since, trigger in ended if version < since)], WATCHES)


def free_text_in(row: Node | Service) -> str:
    """Returns the address or key of `row` that 0.5.0 refused, in the words of that refusal, or ""."""
    if isinstance(row, Node):
        if not all(map(META_KEY.fullmatch, row.meta)):
            return "Meta with any sign in a key"
        tagged = list(row.tagged_addresses.values())
    else:
        if row.address and not is_host(row.address):
            return "Address with another text than a host"
        tagged = [at.address for at in row.tagged_addresses.values()]
    return "" if all(map(is_host, filter(None, tagged))) else "TaggedAddresses with another text than a host"
