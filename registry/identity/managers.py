"""Finds the ways to manage the cluster, so that a write does not remove the last one. Sans-IO.

Whoever has acl:write can obtain every other right.
"""

from collections.abc import Iterator
from enum import IntEnum
from functools import lru_cache

from ..acl.access import Access
from ..acl.authorizer import Authorizer
from ..acl.rules import Rules, parse_rules
from ..catalog.state import State
from ..catalog.tables.acl_auth_methods import AUTH_METHODS, AuthMethod
from ..catalog.tables.acl_binding_rules import BINDING_RULES, BindingRule
from ..catalog.tables.acl_policies import policy_by_name
from ..catalog.tables.acl_roles import Grants, role_by_name
from ..catalog.tables.acl_tokens import TOKENS, Token
from ..errors import InvalidCommand
from .login_rules import method_settings, parse_jwt_config, unmapped_names
from .resolve import policy_texts

_POLICIES_CACHED_MAX = 256  # many tokens share few policies; a text may have 64 KiB


class _Way(IntEnum):
    NONE = 0
    PASSING = 1  # a token that expires, or that a logout deletes
    LASTING = 2


def loses_last_manager(before: State, after: State, now_ms: int, caller_id: str) -> bool:
    """Whether a change leaves no way to manage the cluster, or leaves only tokens that will end.

    `caller_id` is the accessor of the token that makes the change. It usually saves the search.
    """
    own = after[TOKENS].get((caller_id,))
    if own and _way_of_token(after, own, now_ms) is _Way.LASTING:
        return False
    left = _best_token(after, now_ms)
    if left is _Way.LASTING:
        return False
    selectors = {rule.id: rule.selector for rule in _managing_rules(before)}
    kept = (rule for rule in _managing_rules(after) if selectors.get(rule.id) == rule.selector)
    if any(_admits_as_before(before, after, rule) for rule in kept):
        return False
    return bool(selectors) or left < _best_token(before, now_ms)


def _best_token(state: State, now_ms: int) -> _Way:
    best = _Way.NONE
    for token in state[TOKENS].values():
        best = max(best, _way_of_token(state, token, now_ms))
        if best is _Way.LASTING:
            break
    return best


def _way_of_token(state: State, token: Token, now_ms: int) -> _Way:
    if 0 < token.expires_ms <= now_ms or not _may_manage(state, token.grants):
        return _Way.NONE
    return _Way.PASSING if token.expires_ms or token.auth_method else _Way.LASTING


def _may_manage(state: State, grants: Grants) -> bool:
    rules = map(_plain_rules, policy_texts(state, grants, state.datacenter))
    return Authorizer(rules, default_allow=False).allows("acl", "", Access.WRITE)


@lru_cache(_POLICIES_CACHED_MAX)
def _plain_rules(text: str) -> Rules:
    return Rules(plain=parse_rules(text).plain)


def _managing_rules(state: State) -> Iterator[BindingRule]:
    """Yields the binding rules by which somebody can log in as a manager."""
    for rule in state[BINDING_RULES].values():
        grants_it = any(_may_manage(state, grants) for grants in _grants_of(state, rule))
        if grants_it and _can_match(state[AUTH_METHODS].get((rule.auth_method,)), rule):
            yield rule


def _grants_of(state: State, rule: BindingRule) -> Iterator[Grants]:
    """Yields what the rule grants. If its name comes from a claim, only its tokens can tell."""
    if "${" in rule.bind_name:
        tokens = state[TOKENS].values()
        yield from (token.grants for token in tokens if token.login and rule.id in token.login.binding_rules)
    elif rule.bind_type == "role" and (role := role_by_name(state, rule.bind_name)):
        yield Grants(roles=(role.id,))
    elif rule.bind_type == "policy" and (policy := policy_by_name(state, rule.bind_name)):
        yield Grants(policies=(policy.id,))


def _can_match(method: AuthMethod | None, rule: BindingRule) -> bool:
    try:
        return method is not None and not unmapped_names(rule, parse_jwt_config(method))
    except InvalidCommand:  # another version has stored it
        return False


def _admits_as_before(before: State, after: State, rule: BindingRule) -> bool:
    """Whether the rule's method keeps each setting. No server can tell whom other keys or claims admit."""
    old, new = (state[AUTH_METHODS].get((rule.auth_method,)) for state in (before, after))
    assert old and new
    settings = method_settings(new)
    return all(_keeps(value, settings.get(name)) for name, value in method_settings(old).items() if value)


def _keeps(old: object, new: object) -> bool:
    if isinstance(old, list) and isinstance(new, list):
        return all(item in new for item in old)
    if isinstance(old, dict) and isinstance(new, dict):
        return old.items() <= new.items()
    return old == new
