"""Finds auth methods that admit too much, and binding rules that match nobody or grant nothing. Sans-IO."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence

from weft.kernel.steps import Steps
from weft.protocol.audiences import NAME_AUDIENCES

from ..catalog.cross_table.login_tokens import has_lost_rule
from ..catalog.state import State
from ..catalog.tables.acl_auth_methods import OIDC, AuthMethod
from ..catalog.tables.acl_binding_rules import BINDING_RULES, BindingRule
from ..catalog.tables.acl_policies import policy_by_name
from ..catalog.tables.acl_roles import role_by_name
from ..catalog.tables.acl_tokens import TOKENS
from ..errors import InvalidCommand
from .login_rules import (
    JwtConfig,
    mapped_names,
    names_of_claims,
    names_read,
    parse_jwt_config,
    unmapped_names,
)
from .oidc_config import parse_oidc_config
from .stale_logins import find_unjudged_logins

TOKENS_NAMED_MAX = 10  # all warnings of a write share one header
_FINDERS = {"role": role_by_name, "policy": policy_by_name}
_ADDRESS_CLAIMS = ("email", "emails")
_VERIFIED_CLAIMS = ("email_verified", "xms_edov")  # Entra ID sends only the second


def login_warnings(state: State, method: AuthMethod, only: BindingRule | None = None) -> Iterator[str]:
    """Yields warnings about the auth method and its binding rules. With `only`, checks just that rule."""
    try:
        config = parse_jwt_config(method)
        oidc = parse_oidc_config(method) if method.type == OIDC else None
    except InvalidCommand as error:  # another version has stored it
        yield f"nobody can log in: {error}"
        return
    if oidc and oidc.declines_pkce and only is None:
        yield "OIDCClientUsePKCE is ignored: Weft always uses PKCE"
    if not method.max_token_ttl_ms and only is None:
        yield "a login's token never expires, even if the provider disables the account; set --max-token-ttl"
    if not (oidc or config.audiences) and only is None:
        yield f"BoundAudiences: {NAME_AUDIENCES}"
    counts = Counter(mapped_names(config))
    for name, count in counts.items():
        if count > 1 and only is None:
            yield f"{count} claims are mapped to {name}, but rules see only one; give each its own name"
    mapped = ", ".join(sorted(counts)) or "nothing"
    candidates = [only] if only else state[BINDING_RULES].values()
    rules = [binding_rule for binding_rule in candidates if binding_rule.auth_method == method.name]
    for rule in rules:
        if names := ", ".join(sorted(unmapped_names(rule, config))):
            yield f"binding rule {rule.id} matches nobody: it reads {names}, but the method maps {mapped}"
    # One warning for all rules with the same fault, so that they do not push others out of doctor's list.
    if unselective := [rule for rule in rules if not rule.selector.strip()]:
        yield (
            f"binding rule {unselective[0].id} has no selector, so it matches everybody who has an account "
            f"at the provider; set --selector{_count_others(unselective)}"
        )
    if trusting := [rule for rule in rules if _trusts_address(rule, config)]:
        yield (
            f"binding rule {trusting[0].id} reads an email address that the provider may not have verified; "
            f"use the claim sub, or map email_verified and require it to be true{_count_others(trusting)}"
        )
    if dangling := [binding_rule for binding_rule in rules if _is_dangling(state, binding_rule)]:
        rule = dangling[0]
        yield (
            f"binding rule {rule.id} grants nothing: the {rule.bind_type} {rule.bind_name!r} does not exist; "
            f"create it, or correct BindName{_count_others(dangling)}"
        )


def outliving_tokens(state: State) -> Steps[dict[str, str]]:
    """Returns a warning for each auth method with tokens whose rule was deleted by an earlier release."""
    accessors: dict[str, list[str]] = {}
    for token in state[TOKENS].values():
        if has_lost_rule(state, token):
            accessors.setdefault(token.auth_method, []).append(token.accessor_id)
        yield
    return {
        method: f"token {first} has outlived its binding rule; run: weft acl token delete {first}"
        + (f" (more such tokens: {len(others)})" if others else "")
        for method, (first, *others) in accessors.items()
    }


def unjudged_warnings(state: State, method: str, rules: Collection[BindingRule]) -> Steps[list[str]]:
    """Names the logins that a change of these binding rules could not end, because they keep no claims."""
    accessors = yield from find_unjudged_logins(state, method, rules)
    if not accessors:
        return []
    named = ", ".join(accessors[:TOKENS_NAMED_MAX])
    if len(accessors) > TOKENS_NAMED_MAX:
        named += f" and {len(accessors) - TOKENS_NAMED_MAX:,} more"
    return [
        f"logins from before 0.7.0 keep their rights, though their binding rule has changed: {named}; "
        "to revoke one, run: weft acl token delete ACCESSOR"
    ]


def _count_others(rules: Sequence[BindingRule]) -> str:
    return f" (more such rules: {len(rules) - 1})" if len(rules) > 1 else ""


def _trusts_address(rule: BindingRule, config: JwtConfig) -> bool:
    """Whether the rule reads an email address, but no claim that says if the address is verified."""
    read = names_read(rule)
    reads_address = not read.isdisjoint(names_of_claims(config, _ADDRESS_CLAIMS))
    return reads_address and read.isdisjoint(names_of_claims(config, _VERIFIED_CLAIMS))


def _is_dangling(state: State, rule: BindingRule) -> bool:
    find = _FINDERS.get(rule.bind_type)
    return find is not None and "${" not in rule.bind_name and find(state, rule.bind_name) is None
