"""ACL binding rules: the grants that a login gets."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from weft.pb.catalog.v1 import acl_pb2

from ...acl import limits
from ...acl.templates import TEMPLATES
from .. import rules
from ..acl_rules import acl_watch_keys
from ..columns import Layout
from ..draft import Draft, on_delete
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import State
from ..table import Table
from .acl_auth_methods import AUTH_METHODS, AuthMethod

BIND_TYPES = ("service", "node", "role", "policy", "templated-policy")


@dataclass(frozen=True, slots=True)
class BindingRule:
    """A grant for each login through `auth_method` whose claims match the selector."""

    id: str
    auth_method: str
    bind_type: str
    bind_name: str
    description: str = ""
    selector: str = ""  # a filter expression over `value` and `list`; "" matches always
    bind_vars: Mapping[str, str] = field(default_factory=dict)  # only for templated policies
    indexes: Indexes = NO_INDEXES


BINDING_RULES = Table(
    Layout("acl_binding_rule", BindingRule, unshared=("id",)), place=31, key=("id",), watches=acl_watch_keys
)


def method_rules(state: State, method: AuthMethod) -> list[BindingRule]:
    return [rule for rule in state[BINDING_RULES].values() if rule.auth_method == method.name]


@on_delete(AUTH_METHODS)
def _delete_with_method(draft: Draft, method: AuthMethod) -> None:
    draft.delete(BINDING_RULES, *method_rules(draft.state, method))


def validate_binding_rule(row: BindingRule) -> None:
    rules.check_uuid("ID", row.id)
    refuse_unless(
        row.bind_type in BIND_TYPES, f"BindType: {row.bind_type[:40]!r}: use {', '.join(BIND_TYPES)}"
    )
    refuse_unless(row.bind_name, "BindName: is missing")
    rules.check_length("BindName", row.bind_name, limits.BIND_NAME_CHARS_MAX)
    rules.check_length("Description", row.description, limits.DESCRIPTION_CHARS_MAX)
    rules.check_length("Selector", row.selector, limits.SELECTOR_CHARS_MAX)
    if row.bind_type == "templated-policy":
        refuse_unless(row.bind_name in TEMPLATES, f"BindName: use one of {', '.join(TEMPLATES)}")
    else:
        refuse_unless(not row.bind_vars, "BindVars: are of templated policies only")
    refuse_unless(
        len(row.bind_vars) <= limits.BIND_VARS_MAX
        and all(len(key) + len(value) <= limits.BIND_NAME_CHARS_MAX for key, value in row.bind_vars.items()),
        "BindVars: too many, or too long",
    )


def binding_rule_to_pb(row: BindingRule) -> acl_pb2.AclBindingRule:
    return acl_pb2.AclBindingRule(
        id=row.id,
        auth_method=row.auth_method,
        bind_type=row.bind_type,
        bind_name=row.bind_name,
        description=row.description,
        selector=row.selector,
        bind_vars=row.bind_vars,
        create_index=row.indexes.create,
        modify_index=row.indexes.modify,
    )


def binding_rule_from_pb(row: acl_pb2.AclBindingRule) -> BindingRule:
    return BindingRule(
        id=row.id,
        auth_method=row.auth_method,
        bind_type=row.bind_type,
        bind_name=row.bind_name,
        description=row.description,
        selector=row.selector,
        bind_vars=dict(sorted(row.bind_vars.items())),
        indexes=Indexes(row.create_index, row.modify_index),
    )
