"""Finds the logins that have more rights than a changed binding rule would give them. Sans-IO."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import fields, replace

from ca.errors import KeyUnusable
from weft.kernel.steps import Steps

from ..acl.secrets import SecretBox
from ..catalog.cross_table.login_tokens import is_granted_by
from ..catalog.state import State
from ..catalog.tables.acl_auth_methods import AUTH_METHODS
from ..catalog.tables.acl_binding_rules import BindingRule
from ..catalog.tables.acl_roles import Grants
from ..catalog.tables.acl_tokens import TOKENS, Token
from ..errors import InvalidCommand
from .login_claims import Claims, bearer_of, open_claims
from .login_rules import (
    Bearer,
    JwtConfig,
    LoginRefused,
    has_deny,
    names_read,
    parse_jwt_config,
    rule_grants,
    unmapped_names,
)


def find_stale_logins(
    state: State, rule: BindingRule, old: BindingRule | None, box: SecretBox, after_index: int = 0
) -> Steps[list[str]]:
    """Returns the accessors of the tokens that must end if `rule` replaces `old`.

    It judges the tokens that keep their claims, and that were made after `after_index`.
    """
    if old and replace(rule, description=old.description, indexes=old.indexes) == old:
        return []
    config = _config_of(state, rule.auth_method)
    stale = []
    for token in state[TOKENS].values():
        is_judged = token.auth_method == rule.auth_method and token.indexes.create > after_index
        if is_judged and token.sealed_claims:
            bearer = bearer_of(_claims_of(token, box), config)
            if _is_stale(state, token, bearer, rule, old, config):
                stale.append(token.accessor_id)
        yield
    return stale


def find_unjudged_logins(state: State, method: str, rules: Collection[BindingRule]) -> Steps[list[str]]:
    """Returns the accessors of the tokens that one of the method's `rules` may have excluded since their
    login. They keep no claims, because an earlier release has made them."""
    config = _config_of(state, method)
    unknown = bearer_of({}, config)
    unjudged = []
    for token in state[TOKENS].values():
        if token.auth_method == method and not token.sealed_claims:
            changed = (rule for rule in rules if rule.indexes.modify > token.indexes.create)
            if any(_is_stale(state, token, unknown, rule, None, config) for rule in changed):
                unjudged.append(token.accessor_id)
        yield
    return unjudged


def _config_of(state: State, method: str) -> JwtConfig:
    """Returns settings that map no claim if the method is missing, or another version has stored it."""
    with suppress(InvalidCommand):
        if row := state[AUTH_METHODS].get((method,)):
            return parse_jwt_config(row)
    return JwtConfig((), (), (), "", {}, {}, 0, 0, 0)


def _claims_of(token: Token, box: SecretBox) -> Claims:
    try:
        return open_claims(token.sealed_claims, box.open(token.secret, token.accessor_id))
    except KeyUnusable:
        return {}


def _is_stale(
    state: State, token: Token, bearer: Bearer, rule: BindingRule, old: BindingRule | None, config: JwtConfig
) -> bool:
    """Whether the rule no longer grants the token what it did, or now binds a deny that the token lacks.

    A claim that is not known counts against the token.
    """
    if is_granted_by(token, rule):
        grants = _granted(state, rule, bearer, config)
        if earlier := old and _granted(state, old, bearer, config):
            return grants != earlier
        return not (grants and _holds(token, grants))  # as when the rule follows its role to a new name
    if not bearer.withheld.isdisjoint(names_read(rule)):
        rule = replace(rule, selector="")
    grants = _granted(state, rule, replace(bearer, missing=frozenset()), config)
    return grants is not None and not _holds(token, grants) and has_deny(state, grants, state.datacenter)


def _granted(state: State, rule: BindingRule, bearer: Bearer, config: JwtConfig) -> Grants | None:
    with suppress(LoginRefused, InvalidCommand):  # the claims give it no valid name
        if not unmapped_names(rule, config):
            return rule_grants([rule], bearer, state, state.datacenter)
    return None


def _holds(token: Token, grants: Grants) -> bool:
    kinds = (field.name for field in fields(Grants))
    return all(set(getattr(grants, kind)) <= set(getattr(token.grants, kind)) for kind in kinds)
