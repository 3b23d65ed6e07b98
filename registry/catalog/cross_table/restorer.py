"""Keeps the token that asks for a restore. The snapshot's tokens may all have been revoked since."""

from dataclasses import replace

from ..draft import Draft
from ..state import State
from ..tables.acl_policies import POLICIES, get_policy, policy_by_name
from ..tables.acl_roles import ROLES, get_role, role_by_name
from ..tables.acl_tokens import TOKENS
from ..tables.makers import MAKERS, TOKEN


def keep_restorer(draft: Draft, before: State, accessor_id: str) -> None:
    """Copies a token from `before`, the state before a restore, with the roles and policies that the
    snapshot lacks. If the snapshot uses the name of one of those, its id becomes its name."""
    token = before[TOKENS].get((accessor_id,))
    if token is None:
        return
    draft.put(TOKENS, token)
    if maker := before[MAKERS].get((TOKEN, accessor_id)):
        draft.put(MAKERS, maker)
    policy_ids = list(token.grants.policies)
    for role_id in token.grants.roles:
        if (role := get_role(before, role_id)) and not get_role(draft.state, role_id):
            draft.put(ROLES, replace(role, name=role.id) if role_by_name(draft.state, role.name) else role)
            policy_ids += role.grants.policies
    for policy_id in policy_ids:
        if (policy := get_policy(before, policy_id)) and not get_policy(draft.state, policy_id):
            is_taken = policy_by_name(draft.state, policy.name)
            draft.put(POLICIES, replace(policy, name=policy.id) if is_taken else policy)
