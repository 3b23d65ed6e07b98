"""Helpers that the handlers of `/v1/acl/*` share."""

import time
from collections.abc import Sequence
from functools import partial

from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.catalog.v1.loss_pb2 import Receipt

from ...catalog.acl_rules import Mode
from ...catalog.apply import dry_run
from ...catalog.command import Builder
from ...catalog.cross_table.acl import ACL_TABLES, AclRow, delete_acl, kind_of, set_acl
from ...catalog.state import State
from ...catalog.tables.acl_binding_rules import BindingRule
from ...catalog.tables.acl_policies import Policy
from ...catalog.tables.acl_roles import Role
from ...catalog.tables.acl_tokens import Token
from ...catalog.tables.losses import ANY, RECEIPTS, Loss
from ...cluster.servers import TOKEN_META, registered_servers
from ...errors import Conflict
from ...identity.authenticator import Authenticator
from ...identity.management import DEFAULT_TOKEN_HEADER
from ...identity.managers import loses_last_manager
from ...replica.attempts import rely_on
from .. import review
from ..http.cas import apply_cas
from ..http.errors import AclDisabled, NotFound
from ..http.handling import Call


def require_acls(call: Call) -> Authenticator:
    if call.parts.server.authenticator is None:
        raise AclDisabled
    return call.parts.server.authenticator


def latest_state(call: Call) -> State:
    return call.parts.log.view()


def client_secret(call: Call) -> str:
    """Returns the token that the client sent, or "" if an agent added its default token."""
    return "" if DEFAULT_TOKEN_HEADER in call.headers else call.token.sent


def not_found_error(kind: str) -> NotFound:
    return NotFound(f"Requested {kind} does not exist: ACL not found")


async def store(call: Call, row: AclRow, mode: Mode, stale_logins: Sequence[str] = ()) -> None:
    """Writes the object. With `?cas=`, it raises Changed unless that is the object's ModifyIndex.

    The tokens whose accessors are in `stale_logins` end in the same step.
    """
    kind = kind_of(row)
    keep_unchanged(call, kind, *ACL_TABLES[kind].key(row))
    build = partial(set_acl, rows=[row], mode=mode, stale_logins=stale_logins)
    if isinstance(row, Token) and mode is Mode.CREATE:
        if (kind, row.accessor_id) not in latest_state(call)[RECEIPTS]:  # else an agent may have its namesake
            call.parts.server.leases.tokens.on_creation(row.accessor_id, time.monotonic())
        await call.parts.writer.propose(build)
        return
    old = latest_state(call)[ACL_TABLES[kind]].get(ACL_TABLES[kind].key(row))
    was_updated = old is not None and old.indexes.modify != old.indexes.create
    unrecorded = Loss(tokens=frozenset([ANY]), at_index=old.indexes.modify) if old and was_updated else None
    await _propose_keeping_manager(call, build, _receipt(row), unrecorded)


async def end_logins(call: Call, rule: BindingRule, accessors: Sequence[str]) -> None:
    """Ends further tokens that a binding rule excludes, after the request has stored it."""
    await review.propose(call, partial(set_acl, rows=[], stale_logins=accessors), _receipt(rule))


async def remove(call: Call, **named: str) -> None:
    ((kind, key),) = named.items()
    keep_unchanged(call, kind, key)
    row = latest_state(call)[ACL_TABLES[kind]].get((key,))
    receipt = _receipt(row) if row else Receipt(kind=kind, names=[key])
    receipt.is_deletion = True
    await _propose_keeping_manager(call, lambda stamp: delete_acl(stamp, **named), receipt)


def _receipt(row: AclRow) -> Receipt:
    kind = kind_of(row)
    names = [*ACL_TABLES[kind].key(row), *([row.name] if isinstance(row, Policy | Role) else ())]
    return Receipt(kind=kind.replace("_", "-"), names=map(str, names))


def keep_unchanged(call: Call, kind: str, key: str) -> None:
    """Lets the write take effect only on the object as the handler has read it. Raises Changed."""
    rely_on(ACL_TABLES[kind], key)
    apply_cas(call, kind.replace("_", " "), ACL_TABLES[kind], key)


def has_configured_token(call: Call) -> bool:
    """Whether a server's own configuration holds a management token, which no write can take away."""
    servers = (server.service.meta for server in registered_servers(latest_state(call)))
    return bool(require_acls(call).management) or any(meta.get(TOKEN_META) for meta in servers)


def require_manager_after(call: Call, command: Command) -> None:
    """Raises Conflict if the command would leave no stored way to manage the cluster."""
    before = latest_state(call)
    now_ms = call.parts.writer.now_ms()
    if loses_last_manager(before, dry_run(before, command), now_ms, call.caller.accessor_id):
        raise Conflict(
            "this could leave nobody who can manage the cluster; first create a management token that "
            "does not expire: weft acl token create --policy global-management"
        )


async def _propose_keeping_manager(
    call: Call, build: Builder, receipt: Receipt, unrecorded: Loss | None = None
) -> None:
    """Proposes a change. Raises Conflict if it would remove the last way to manage the cluster."""
    if has_configured_token(call):
        await review.propose(call, build, receipt, if_unrecorded=unrecorded)
        return
    async with require_acls(call).change_lock:
        require_manager_after(call, call.parts.writer.build_command(build))
        await review.propose(call, build, receipt, if_unrecorded=unrecorded)
