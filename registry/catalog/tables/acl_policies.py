"""ACL policies. The built-in policies are always there, and are not stored."""

from dataclasses import dataclass

from weft.pb.catalog.v1 import acl_pb2

from ...acl import limits
from ...acl.rules import parse_rules
from ...acl.templates import BUILT_IN
from .. import rules
from ..acl_rules import acl_watch_keys, validate_acl_name, validate_datacenters
from ..columns import Layout
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import State
from ..table import Table


@dataclass(frozen=True, slots=True)
class Policy:
    """An ACL policy. `rules` is its source text in the ACL rule language, validated when it was stored."""

    id: str
    name: str
    description: str = ""
    rules: str = ""
    datacenters: tuple[str, ...] = ()  # empty means all datacenters
    indexes: Indexes = NO_INDEXES


POLICIES = Table(
    Layout("acl_policy", Policy, unshared=("id", "rules")), place=28, key=("id",), watches=acl_watch_keys
)
POLICIES_BY_NAME = POLICIES.index("name")

BUILT_IN_POLICIES = {
    policy.id: Policy(policy.id, policy.name, policy.description, policy.rules) for policy in BUILT_IN
}
_BUILT_IN_NAMES = {row.name: row for row in BUILT_IN_POLICIES.values()}


def get_policy(state: State, policy_id: str) -> Policy | None:
    return BUILT_IN_POLICIES.get(policy_id) or state[POLICIES].get((policy_id,))


def policy_by_name(state: State, name: str) -> Policy | None:
    return _BUILT_IN_NAMES.get(name) or state[POLICIES_BY_NAME].get((name,))


def all_policies(state: State) -> list[Policy]:
    return [*BUILT_IN_POLICIES.values(), *state[POLICIES].values()]


def check_policy_name(row: Policy, state: State) -> None:
    other = policy_by_name(state, row.name)
    is_free = other is None or other.id == row.id
    refuse_unless(is_free, f'Invalid Policy: A policy with name "{row.name}" already exists')


def validate_policy(row: Policy) -> None:
    """Validates a policy and its ACL rules. Raises InvalidCommand, InvalidRules."""
    rules.check_uuid("ID", row.id)
    refuse_unless(row.id not in BUILT_IN_POLICIES, "ID: the built-in policies cannot be changed")
    validate_acl_name("Policy name", row.name)
    rules.check_length("Description", row.description, limits.DESCRIPTION_CHARS_MAX)
    validate_datacenters("Datacenters", row.datacenters)
    parse_rules(row.rules)


def policy_to_pb(row: Policy) -> acl_pb2.AclPolicy:
    return acl_pb2.AclPolicy(
        id=row.id,
        name=row.name,
        description=row.description,
        rules=row.rules,
        datacenters=row.datacenters,
        create_index=row.indexes.create,
        modify_index=row.indexes.modify,
    )


def policy_from_pb(row: acl_pb2.AclPolicy) -> Policy:
    return Policy(
        id=row.id,
        name=row.name,
        description=row.description,
        rules=row.rules,
        datacenters=tuple(row.datacenters),
        indexes=Indexes(row.create_index, row.modify_index),
    )
