"""Deletes the ACL token of a login when a binding rule that granted it something is deleted."""

from ..draft import Draft, on_delete
from ..state import State
from ..tables.acl_auth_methods import AUTH_METHODS
from ..tables.acl_binding_rules import BINDING_RULES, BindingRule
from ..tables.acl_tokens import TOKENS, Token


def tokens_of_rule(state: State, rule: BindingRule) -> list[Token]:
    tokens = (token for token in state[TOKENS].values() if token.auth_method == rule.auth_method)
    return [token for token in tokens if is_granted_by(token, rule)]


def is_granted_by(token: Token, rule: BindingRule) -> bool:
    """A token of an early release records no rules, so each rule that existed then may have granted it."""
    if token.login:
        return rule.id in token.login.binding_rules
    return rule.indexes.create <= token.indexes.create


def has_lost_rule(state: State, token: Token) -> bool:
    rule_ids = token.login.binding_rules if token.login else ()
    return any((rule_id,) not in state[BINDING_RULES] for rule_id in rule_ids)


@on_delete(BINDING_RULES)
def end_tokens_with_rule(draft: Draft, rule: BindingRule) -> None:
    if (rule.auth_method,) in draft.state[AUTH_METHODS]:  # a deleted method takes all its tokens in one pass
        draft.delete(TOKENS, *tokens_of_rule(draft.state, rule))
