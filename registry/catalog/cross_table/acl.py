"""The commands that write and delete rows of the ACL tables."""

from collections.abc import Iterable
from typing import Any

from weft.pb.catalog.v1 import acl_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...acl import limits
from ...errors import Conflict, InvalidCommand
from ..acl_rules import WATCH_ACL, Mode, put_by_mode
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft
from ..state import State
from ..table import Table
from ..tables.acl_auth_methods import (
    AUTH_METHODS,
    AuthMethod,
    auth_method_from_pb,
    auth_method_to_pb,
    require_auth_method,
    validate_auth_method,
)
from ..tables.acl_binding_rules import (
    BINDING_RULES,
    BindingRule,
    binding_rule_from_pb,
    binding_rule_to_pb,
    validate_binding_rule,
)
from ..tables.acl_policies import (
    BUILT_IN_POLICIES,
    POLICIES,
    Policy,
    check_policy_name,
    policy_from_pb,
    policy_to_pb,
    validate_policy,
)
from ..tables.acl_roles import (
    ROLES,
    Role,
    check_links,
    check_role_name,
    role_from_pb,
    role_to_pb,
    validate_role,
)
from ..tables.acl_tokens import (
    ANONYMOUS_ACCESSOR,
    TOKENS,
    Token,
    put_token,
    token_from_pb,
    token_to_pb,
    validate_token,
)
from ..tables.used_sign_ins import UsedSignIn, use_sign_in

AclRow = Token | Policy | Role | AuthMethod | BindingRule
ACL_TABLES: dict[str, Table[Any]] = {
    "token": TOKENS,
    "policy": POLICIES,
    "role": ROLES,
    "auth_method": AUTH_METHODS,
    "binding_rule": BINDING_RULES,
}
_KINDS = dict(zip((Token, Policy, Role, AuthMethod, BindingRule), ACL_TABLES, strict=True))


def kind_of(row: AclRow) -> str:
    """Returns the row's key in ACL_TABLES."""
    return _KINDS[type(row)]


def set_acl(
    stamp: Stamp,
    rows: Iterable[AclRow],
    mode: Mode = Mode.ANY,
    expected_index: int | None = None,
    sign_in: UsedSignIn | None = None,
    stale_logins: Iterable[str] = (),
) -> Command:
    """Creates or replaces rows atomically. Fails with Conflict or NotFound if a row violates the mode.

    The tokens whose accessors are in `stale_logins` end with that, as if they had expired.
    """
    command = new_command(stamp)
    body = command.set_acl
    body.mode = mode.value
    body.stale_logins.extend(stale_logins)
    for row in rows:
        match row:
            case Token():
                body.tokens.append(token_to_pb(row))
            case Policy():
                body.policies.append(policy_to_pb(row))
            case Role():
                body.roles.append(role_to_pb(row))
            case AuthMethod():
                body.auth_methods.append(auth_method_to_pb(row))
            case BindingRule():
                body.binding_rules.append(binding_rule_to_pb(row))
    if expected_index is not None:
        body.expected_index = expected_index
    if sign_in:
        body.sign_in.CopyFrom(acl_pb2.AclSignIn(id=sign_in.id, ends_ms=sign_in.ends_ms))
    return command


def delete_acl(
    stamp: Stamp,
    *,
    token: str = "",
    policy: str = "",
    role: str = "",
    auth_method: str = "",
    binding_rule: str = "",
) -> Command:
    """Deletes the one named row. The result is "deleted", or "" if the row did not exist."""
    command = new_command(stamp)
    names: dict[str, Any] = {
        "token": token,
        "policy": policy,
        "role": role,
        "auth_method": auth_method,
        "binding_rule": binding_rule,
    }
    command.delete_acl.CopyFrom(acl_pb2.DeleteAcl(**{kind: name for kind, name in names.items() if name}))
    return command


@validates("set_acl")
def _validate_set_acl(command: acl_pb2.SetAcl) -> None:
    for policy in command.policies:
        validate_policy(policy_from_pb(policy))
    for role in command.roles:
        validate_role(role_from_pb(role))
    for method in command.auth_methods:
        validate_auth_method(auth_method_from_pb(method))
    for rule in command.binding_rules:
        validate_binding_rule(binding_rule_from_pb(rule))
    for token in command.tokens:
        validate_token(token_from_pb(token))


def check_as_read(draft: Draft, command: acl_pb2.SetAcl) -> None:
    """Raises Conflict unless the rows have the expected index, and the sign-in is unused. Uses it up."""
    for table, keys in (
        (POLICIES, [policy.id for policy in command.policies]),
        (ROLES, [role.id for role in command.roles]),
        (AUTH_METHODS, [auth_method.name for auth_method in command.auth_methods]),
        (BINDING_RULES, [binding_rule.id for binding_rule in command.binding_rules]),
        (TOKENS, [token.accessor_id for token in command.tokens]),
    ):
        for key in keys:
            _check_cas_index(draft.state, table, key, command)
    if command.HasField("sign_in"):
        use_sign_in(draft, UsedSignIn(command.sign_in.ends_ms, command.sign_in.id))


@handles("set_acl")
def _apply_set_acl(draft: Draft, command: acl_pb2.SetAcl) -> str:
    """Writes referenced rows first, so that one command can create both a policy and its token."""
    check_as_read(draft, command)
    for policy in map(policy_from_pb, command.policies):
        check_policy_name(policy, draft.state)
        put_by_mode(draft, POLICIES, policy, command.mode)
    for role in map(role_from_pb, command.roles):
        check_role_name(role, draft.state)
        check_links(role.grants, draft.state)
        put_by_mode(draft, ROLES, role, command.mode)
    for method in map(auth_method_from_pb, command.auth_methods):
        put_by_mode(draft, AUTH_METHODS, method, command.mode)
    for rule in map(binding_rule_from_pb, command.binding_rules):
        require_auth_method(draft.state, rule.auth_method)
        put_by_mode(draft, BINDING_RULES, rule, command.mode)
    for token in map(token_from_pb, command.tokens):
        put_token(draft, token, command.mode)
    for accessor_id in command.stale_logins:
        draft.delete_key(TOKENS, accessor_id)
    _check_sizes(draft.state)
    draft.touched.add(WATCH_ACL)  # even a command without rows wakes the ACL readers
    return ""


def _check_cas_index(
    state: State, table: Table[Any], key: str, command: acl_pb2.SetAcl | acl_pb2.DeleteAcl
) -> None:
    index = row.indexes.modify if (row := state[table].get((key,))) else 0
    if command.HasField("expected_index") and command.expected_index != index:
        raise Conflict(
            f"cas: the ModifyIndex is {index}, not {command.expected_index}; read the object again"
        )


def _check_sizes(state: State) -> None:
    if len(state[TOKENS]) > limits.TOKENS_MAX:
        raise InvalidCommand(f"there are {limits.TOKENS_MAX} tokens already; delete some")
    for table in (state[POLICIES], state[ROLES], state[AUTH_METHODS], state[BINDING_RULES]):
        if len(table) > limits.ROWS_MAX:
            raise InvalidCommand(f"there are {limits.ROWS_MAX} of these already; delete some")


@validates("delete_acl")
def _validate_delete_acl(command: acl_pb2.DeleteAcl) -> None:
    if command.WhichOneof("row") is None:
        raise InvalidCommand("row: name what to delete")
    if command.token == ANONYMOUS_ACCESSOR:
        raise InvalidCommand("Delete operation not permitted on the anonymous token")
    if built_in := BUILT_IN_POLICIES.get(command.policy):
        raise InvalidCommand(f"Delete operation not permitted on the builtin {built_in.name} policy")


@handles("delete_acl")
def _apply_delete_acl(draft: Draft, command: acl_pb2.DeleteAcl) -> str:
    kind = str(command.WhichOneof("row"))
    _check_cas_index(draft.state, ACL_TABLES[kind], getattr(command, kind), command)
    return "deleted" if draft.delete_key(ACL_TABLES[kind], getattr(command, kind)) else ""
