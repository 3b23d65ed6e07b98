"""Sans-IO. Finds auth methods that admit too much, and binding rules that can match nobody."""

from collections import Counter
from collections.abc import Iterator

from ..catalog.state import State
from ..catalog.tables.acl_auth_methods import AuthMethod
from ..catalog.tables.acl_binding_rules import BINDING_RULES, BindingRule
from ..errors import InvalidCommand
from .login_rules import mapped_names, parse_jwt_config, unmapped_names


def login_warnings(state: State, method: AuthMethod, only: BindingRule | None = None) -> Iterator[str]:
    """Yields the warnings about the method and its rules, or `only` about one rule."""
    try:
        config = parse_jwt_config(method)
    except InvalidCommand as error:  # another version has stored it
        yield f"nobody can log in: {error}"
        return
    if not config.audiences and only is None:
        yield "a JWT that the provider has issued for any other application logs in too; set BoundAudiences"
    counts = Counter(mapped_names(config))
    for name, count in counts.items():
        if count > 1 and only is None:
            yield f"{count} claims are mapped to {name}, but rules see only one; give each its own name"
    mapped = ", ".join(sorted(counts)) or "nothing"
    for rule in [only] if only else state[BINDING_RULES].values():
        if rule.auth_method == method.name and (names := ", ".join(sorted(unmapped_names(rule, config)))):
            yield f"binding rule {rule.id} matches nobody: it reads {names}, but the method maps {mapped}"
