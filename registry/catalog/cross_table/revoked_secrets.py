"""When a cluster restores its own snapshot, a secret that has stopped working since does not work again.

The cluster keeps no record of deleted secrets. So whatever the snapshot has and the present state lacks
counts as revoked.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from ..draft import Draft
from ..state import State
from ..table import Table
from ..tables.acl_tokens import ACL_HEAD, ANONYMOUS_ACCESSOR, TOKENS, Token, get_token
from ..tables.credentials import CREDENTIALS, CredentialRecord, delete_credential
from ..tables.imported_acl import TOKEN, get_imported
from ..tables.join_tokens import JOIN_TOKENS
from ..tables.machines import MACHINES, entries_of
from ..tables.members import MEMBERS, Member, remove_member
from ..tables.registrants import REGISTRANTS, belongs_to_machine, end_instance, owns_access
from ..tables.removed_agents import REMOVED_AGENTS
from ..tables.services import split_instance_key
from ..tables.suspended_credentials import SUSPENDED, get_suspended
from ..tables.ui_sessions import SIGN_OUTS
from ..tables.used_sign_ins import USED_SIGN_INS
from .machine_lists import instances_of

_ENDINGS: tuple[Table[Any], ...] = REMOVED_AGENTS, SIGN_OUTS, USED_SIGN_INS


def has_token(state: State, token: Token) -> bool:
    """Whether the state has this token, and not another one that was created under its accessor id."""
    row = state[TOKENS].get((token.accessor_id,))
    if row is None or token.accessor_id == ANONYMOUS_ACCESSOR:
        return token.accessor_id == ANONYMOUS_ACCESSOR
    if row.secret.sealed_by == token.secret.sealed_by:
        return row.secret.code == token.secret.code
    return row.created_ms == token.created_ms  # the codes of two operator keys do not compare


def has_member(state: State, member: Member) -> bool:
    row = state[MEMBERS].get((member.node,))
    return row is not None and row.joined_ms == member.joined_ms


def has_credential(state: State, credential: CredentialRecord) -> bool:
    """A suspended credential counts if its agent could resume it, because nobody has revoked it."""
    if row := state[CREDENTIALS].get((credential.instance_key,)):
        return row.digest == credential.digest
    is_by_token = not credential.accessor_id or (credential.accessor_id,) in state[TOKENS]
    has_owner = is_by_token or owns_access(state, *split_instance_key(credential.instance_key)[1:])
    return has_owner and get_suspended(state, credential.instance_key, credential.digest) is not None


def keep_secrets_revoked(draft: Draft, before: State) -> Iterator[None]:
    """Ends the secrets in the draft that do not work in `before`, the state before a restore."""
    restored = draft.state.mutable_copy()
    for table in _ENDINGS:
        for row in before[table].values():
            draft.put(table, row)
            yield
    if before[ACL_HEAD].bootstrap_index:  # or anyone could bootstrap a management token
        draft.put_single(ACL_HEAD, before[ACL_HEAD])
    for member in restored[MEMBERS].values():
        if not has_member(before, member):
            remove_member(draft, member.node)  # with its node, which nobody would report as dead
        yield
    for token in draft.state[TOKENS].values():
        if not has_token(before, token):
            draft.delete(TOKENS, token)
        yield
    yield from _keep_instances_revoked(draft, before)
    for key, join_token in restored[JOIN_TOKENS].items():
        if present := before[JOIN_TOKENS].get(key):
            draft.put(JOIN_TOKENS, present)  # it may have been used
        else:
            draft.delete(JOIN_TOKENS, join_token)
        yield
    for key, credential in restored[CREDENTIALS].items():
        if not has_credential(before, credential):
            delete_credential(draft, credential.instance_key)
        elif key not in draft.state[CREDENTIALS] and (suspended := before[SUSPENDED].get(key)):
            draft.put(SUSPENDED, suspended)  # its machine is away, and may return
        yield


def _keep_instances_revoked(draft: Draft, before: State) -> Iterator[None]:
    """Takes off the lists what has left them, and ends the instances whose right has gone."""
    for machine in draft.state[MACHINES].values():
        if gone := set(machine.entries).difference(entries_of(before, machine.node)):
            for service_id in instances_of(draft.state, machine.node, gone):
                end_instance(draft, machine.node, service_id)
            draft.put(MACHINES, replace(machine, entries=tuple(sorted(set(machine.entries) - gone))))
        yield
    for key, row in draft.state[REGISTRANTS].items():
        present = before[REGISTRANTS].get(key)
        has_right = get_token(draft.state, row.accessor_id) or get_imported(before, TOKEN, row.accessor_id)
        is_same = present and (present.accessor_id, present.proof) == (row.accessor_id, row.proof)
        if not (has_right or is_same):
            if not (present or belongs_to_machine(draft.state, *key)):
                end_instance(draft, *key)
            draft.delete_key(REGISTRANTS, *key)  # its secret no longer keeps the instance
        yield
