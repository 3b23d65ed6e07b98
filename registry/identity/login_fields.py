"""Refuses the settings of auth methods and binding rules that have no effect or admit too much. Sans-IO.

What the stored row has already stays welcome, so that it can be written again.
"""

from collections import Counter
from contextlib import suppress
from dataclasses import replace

from weft.protocol.audiences import audience_fault

from ..acl.limits import LOGIN_TTL_MS_DEFAULT
from ..catalog.tables.acl_auth_methods import OIDC, AuthMethod
from ..catalog.tables.acl_binding_rules import BindingRule
from ..errors import InvalidCommand
from .login_rules import mapped_names, parse_jwt_config


def check_audiences(method: AuthMethod, old: AuthMethod | None) -> None:
    """Raises InvalidCommand unless the method names its audiences, or asks for any."""
    audiences = parse_jwt_config(method).audiences
    if method.type == OIDC and not audiences:  # its client id is the audience
        return
    with suppress(InvalidCommand):  # another version has stored it
        if old and parse_jwt_config(old).audiences == audiences:
            return
    if fault := audience_fault(audiences):
        raise InvalidCommand(f"Config.BoundAudiences: {fault}")


def with_default_ttl(method: AuthMethod, old: AuthMethod | None) -> AuthMethod:
    """Returns the row for a method that was written without MaxTokenTTL.

    The tokens of the type jwt never expire, as in Consul, because Nomad renews none.
    """
    if method.type != OIDC or (old and not old.max_token_ttl_ms):
        return replace(method, has_default_ttl=False)
    return replace(method, max_token_ttl_ms=LOGIN_TTL_MS_DEFAULT, has_default_ttl=True)


def check_claim_names(method: AuthMethod, old: AuthMethod | None) -> None:
    """Raises InvalidCommand if two claims share a name. A selector that excludes by it would miss one."""
    stored = Counter[str]()
    with suppress(InvalidCommand):  # another version has stored it
        stored.update(mapped_names(parse_jwt_config(old)) if old else ())
    for name, count in Counter(mapped_names(parse_jwt_config(method))).items():
        if count > max(1, stored[name]):
            raise InvalidCommand(
                f"Config: {count} claims are mapped to {name}, but rules see only one; give each its own name"
            )


def check_bind_vars(rule: BindingRule, old: BindingRule | None) -> None:
    """Raises InvalidCommand for a variable that no template reads."""
    if old and old.bind_vars == rule.bind_vars:
        return
    read = "Name" if "Name" in rule.bind_vars else "name"
    for name, value in rule.bind_vars.items():
        is_spelling = name == "name" and value == rule.bind_vars[read]
        if value and name != read and not is_spelling:
            raise InvalidCommand(f"BindVars.{name[:64]}: a template reads only Name; omit it")
