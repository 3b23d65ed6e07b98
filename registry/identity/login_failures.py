"""Explains why the binding rules gave a verified user nothing. Sans-IO."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from weft.kernel.escape import printable

from ..catalog.state import State
from ..catalog.tables.acl_binding_rules import BindingRule
from ..errors import InvalidCommand
from .login_rules import (
    Bearer,
    JwtConfig,
    LoginRefused,
    matching_rules,
    names_read,
    rule_grants,
    unmapped_names,
)

RULES_SHOWN_MAX = 8
PART_CHARS_MAX = 600  # of the claims' names, and of their values: a user may be in hundreds of groups


def explain_no_grants(
    error: Exception,
    claims: Mapping[str, Any],
    bearer: Bearer,
    config: JwtConfig,
    rules: Sequence[BindingRule],
    state: State,
) -> LoginRefused:
    """Returns a LoginRefused that lists the claims, and why each binding rule granted nothing.

    The message also goes to the user, who may not read binding rules. So the rules' selectors are only in
    `details`, for the server's log.
    """
    values = [f"value.{name}={value!r}" for name, value in bearer.value.items()]
    values += (f"list.{name}={list(items)}" for name, items in bearer.list.items())
    shown = sorted(rules, key=lambda rule: not matching_rules([rule], bearer))[:RULES_SHOWN_MAX]
    failures = [f"rule {rule.id} {_failure(rule, bearer, config, state)}" for rule in shown]
    if len(rules) > len(shown):
        failures.append(f"{len(rules) - len(shown)} more rules")
    parts = (
        str(error),
        f"claims received: {_listed(sorted(claims))}",
        f"mapped: {_listed(values) or 'nothing'}",
        *(failures or ["the auth method has no binding rule"]),
    )
    selectors = {rule.id: rule.selector[:PART_CHARS_MAX] for rule in shown}
    return LoginRefused(printable("; ".join(parts)), subject=bearer.subject, selectors=selectors)


def _listed(texts: Iterable[str]) -> str:
    text = ", ".join(texts)
    return text if len(text) <= PART_CHARS_MAX else f"{text[:PART_CHARS_MAX]}..."


def _failure(rule: BindingRule, bearer: Bearer, config: JwtConfig, state: State) -> str:
    if names := unmapped_names(rule, config):
        return f"reads {_listed(sorted(names))}, which the auth method does not map"
    if names := names_read(rule) & bearer.withheld:
        return f"reads {_listed(sorted(names))}, which the provider left out"
    if not matching_rules([rule], bearer):
        missing = _listed(sorted(names_read(rule) & bearer.missing))
        return f"does not match without a claim for {missing}" if missing else "does not match"
    try:
        grants = rule_grants([rule], bearer, state, "")
    except LoginRefused, InvalidCommand:
        return "matches, but the claims give it no valid BindName"
    return "matches" if grants else f"matches, but its {rule.bind_type} does not exist"
