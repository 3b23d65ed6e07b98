"""Sans-IO. Refuses the settings of auth methods and binding rules that would have no effect.

What the stored row has already stays welcome, so that it can be written again.
"""

from collections import Counter
from contextlib import suppress

from ..catalog.tables.acl_auth_methods import AuthMethod
from ..catalog.tables.acl_binding_rules import BindingRule
from ..errors import InvalidCommand
from .login_rules import mapped_names, parse_jwt_config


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
