"""Helpers that the handlers of `/v1/acl/*` share."""

from functools import partial

from weft.pb.catalog.v1.command_pb2 import Command

from ...catalog.acl_rules import Mode
from ...catalog.apply import dry_run
from ...catalog.command import Builder
from ...catalog.cross_table.acl import ACL_TABLES, AclRow, delete_acl, kind_of, set_acl
from ...catalog.state import State
from ...cluster.servers import TOKEN_META, registered_servers
from ...errors import Conflict
from ...identity.authenticator import Authenticator
from ...identity.management import DEFAULT_TOKEN_HEADER, extract_token
from ...identity.managers import loses_last_manager
from ...replica.attempts import rely_on
from ...replica.port import Result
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
    return (
        "" if DEFAULT_TOKEN_HEADER in call.headers else extract_token(call.query.text("token"), call.headers)
    )


def not_found_error(kind: str) -> NotFound:
    return NotFound(f"Requested {kind} does not exist: ACL not found")


async def store(call: Call, row: AclRow, mode: Mode) -> None:
    """Writes the object. With `?cas=`, it raises Changed unless that is the object's ModifyIndex."""
    kind = kind_of(row)
    keep_unchanged(call, kind, *ACL_TABLES[kind].key(row))
    propose = call.parts.writer.propose if mode is Mode.CREATE else partial(_propose_keeping_manager, call)
    await propose(lambda stamp: set_acl(stamp, [row], mode))


async def remove(call: Call, **named: str) -> None:
    ((kind, key),) = named.items()
    keep_unchanged(call, kind, key)
    await _propose_keeping_manager(call, lambda stamp: delete_acl(stamp, **named))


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


async def _propose_keeping_manager(call: Call, build: Builder) -> Result:
    """Proposes a change. Raises Conflict if it would remove the last way to manage the cluster."""
    writer = call.parts.writer
    if has_configured_token(call):
        return await writer.propose(build)
    async with require_acls(call).change_lock:
        command = writer.build_command(build)
        require_manager_after(call, command)
        return await writer.propose_stamped(command)
