"""ACL roles, and the grants that roles and tokens carry."""

from dataclasses import dataclass
from typing import NamedTuple

from weft.pb.catalog.v1 import acl_pb2

from ...acl import limits
from ...acl.templates import node_identity, service_identity, templated_policy
from .. import rules
from ..acl_rules import acl_watch_keys, validate_acl_name, validate_datacenters
from ..columns import Layout
from ..rows import NO_INDEXES, Indexes
from ..rules import refuse_unless
from ..state import State
from ..table import Table
from .acl_policies import get_policy


class ServiceIdentity(NamedTuple):
    """Grants the ACL permissions that a service and its sidecar need. Empty `datacenters` means all."""

    service_name: str
    datacenters: tuple[str, ...] = ()


class NodeIdentity(NamedTuple):
    """Grants the ACL permissions that a node's agent needs, in one datacenter."""

    node_name: str
    datacenter: str


class TemplatedPolicy(NamedTuple):
    """Grants the ACL rules of a policy template with `name` filled in. Empty `datacenters` means all."""

    template_name: str
    name: str = ""
    datacenters: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Grants:
    """The rights of a token or role. `policies` and `roles` hold ids; a deleted id grants nothing."""

    policies: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()  # only tokens have roles
    service_identities: tuple[ServiceIdentity, ...] = ()
    node_identities: tuple[NodeIdentity, ...] = ()
    templated_policies: tuple[TemplatedPolicy, ...] = ()


NO_GRANTS = Grants()


@dataclass(frozen=True, slots=True)
class Role:
    id: str
    name: str
    description: str = ""
    grants: Grants = NO_GRANTS
    indexes: Indexes = NO_INDEXES


ROLES = Table(Layout("acl_role", Role, unshared=("id",)), place=29, key=("id",), watches=acl_watch_keys)
ROLES_BY_NAME = ROLES.index("name")


def get_role(state: State, role_id: str) -> Role | None:
    return state[ROLES].get((role_id,))


def role_by_name(state: State, name: str) -> Role | None:
    return state[ROLES_BY_NAME].get((name,))


# Validation


def check_role_name(row: Role, state: State) -> None:
    other = role_by_name(state, row.name)
    is_free = other is None or other.id == row.id
    refuse_unless(is_free, f'Invalid Role: A role with name "{row.name}" already exists')


def check_links(row: Grants, state: State) -> None:
    for policy_id in row.policies:
        refuse_unless(get_policy(state, policy_id), f"Policies: cannot find policy {policy_id[:64]!r}")
    for role_id in row.roles:
        refuse_unless(get_role(state, role_id), f"Roles: cannot find role {role_id[:64]!r}")


def validate_role(row: Role) -> None:
    rules.check_uuid("ID", row.id)
    validate_acl_name("Role name", row.name)
    rules.check_length("Description", row.description, limits.DESCRIPTION_CHARS_MAX)
    refuse_unless(not row.grants.roles, "Roles: a role has no roles")
    validate_grants(row.grants)


def validate_grants(row: Grants) -> None:
    links = (
        ("Policies", row.policies),
        ("Roles", row.roles),
        ("ServiceIdentities", row.service_identities),
        ("NodeIdentities", row.node_identities),
        ("TemplatedPolicies", row.templated_policies),
    )
    for field, items in links:
        refuse_unless(len(items) <= limits.LINKS_MAX, f"{field}: use at most {limits.LINKS_MAX}")
    for service in row.service_identities:
        service_identity(service.service_name)
        validate_datacenters("ServiceIdentities.Datacenters", service.datacenters)
    for node in row.node_identities:
        node_identity(node.node_name)
        validate_datacenters("NodeIdentities.Datacenter", (node.datacenter,))
    for templated in row.templated_policies:
        templated_policy(templated.template_name, templated.name)
        validate_datacenters("TemplatedPolicies.Datacenters", templated.datacenters)


# Protobuf


def role_to_pb(row: Role) -> acl_pb2.AclRole:
    return acl_pb2.AclRole(
        id=row.id,
        name=row.name,
        description=row.description,
        grants=grants_to_pb(row.grants),
        create_index=row.indexes.create,
        modify_index=row.indexes.modify,
    )


def role_from_pb(row: acl_pb2.AclRole) -> Role:
    return Role(
        id=row.id,
        name=row.name,
        description=row.description,
        grants=grants_from_pb(row.grants),
        indexes=Indexes(row.create_index, row.modify_index),
    )


def grants_to_pb(row: Grants) -> acl_pb2.AclGrants:
    return acl_pb2.AclGrants(
        policies=row.policies,
        roles=row.roles,
        service_identities=[
            acl_pb2.AclServiceIdentity(service_name=identity.service_name, datacenters=identity.datacenters)
            for identity in row.service_identities
        ],
        node_identities=[
            acl_pb2.AclNodeIdentity(node_name=identity.node_name, datacenter=identity.datacenter)
            for identity in row.node_identities
        ],
        templated_policies=[
            acl_pb2.AclTemplatedPolicy(
                template_name=policy.template_name, name=policy.name, datacenters=policy.datacenters
            )
            for policy in row.templated_policies
        ],
    )


def grants_from_pb(row: acl_pb2.AclGrants) -> Grants:
    return Grants(
        policies=tuple(row.policies),
        roles=tuple(row.roles),
        service_identities=tuple(
            ServiceIdentity(identity.service_name, tuple(identity.datacenters))
            for identity in row.service_identities
        ),
        node_identities=tuple(
            NodeIdentity(identity.node_name, identity.datacenter) for identity in row.node_identities
        ),
        templated_policies=tuple(
            TemplatedPolicy(policy.template_name, policy.name, tuple(policy.datacenters))
            for policy in row.templated_policies
        ),
    )
