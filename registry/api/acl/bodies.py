"""Parses the bodies of ACL requests. A client may send back the JSON that a read returned."""

import math
import uuid
from collections.abc import Iterable
from contextlib import suppress
from typing import TypeVar

import orjson

from weft.kernel.timestamps import parse_rfc3339_ms

from ...acl.limits import CONFIG_BYTES_MAX
from ...acl.rules import normalize_rules
from ...acl.secrets import SealedSecret
from ...catalog.state import State
from ...catalog.tables.acl_auth_methods import AuthMethod
from ...catalog.tables.acl_binding_rules import BindingRule
from ...catalog.tables.acl_policies import Policy, get_policy, policy_by_name
from ...catalog.tables.acl_roles import (
    Grants,
    NodeIdentity,
    Role,
    ServiceIdentity,
    TemplatedPolicy,
    get_role,
    role_by_name,
)
from ...catalog.tables.acl_tokens import Token
from ...identity.login_rules import normalize_config
from ...local_services.errors import Undecodable
from ...local_services.fields import Fields, read_strict
from ..http.errors import BadRequest
from ..http.tenancy import require_default_tenancy

T = TypeVar("T")
_READ_ONLY = (
    "Hash",
    "CreateIndex",
    "ModifyIndex",
    "CreateTime",
    "Legacy",
    "SharedWith",
)
_TOKEN_READ_ONLY = (
    *("Login", "ExpandedPolicies", "ExpandedRoles", "NamespaceDefaultPolicyIDs", "NamespaceDefaultRoleIDs"),
    *("AgentACLDefaultPolicy", "AgentACLDownPolicy", "ResolvedByAgent"),
)


def ignore_read_only(fields: Fields, names: Iterable[str] = _READ_ONLY) -> None:
    """Consumes the fields that a client sends back from a read. Raises BadRequest for another tenant."""
    require_default_tenancy(fields)
    for name in names:
        fields.raw(name)


def parse_token(fields: Fields, state: State, now_ms: int) -> tuple[Token, str]:
    """Returns the requested token and, separately, its plain SecretID ("" if one must be generated)."""
    ignore_read_only(fields)
    ignore_read_only(fields, _TOKEN_READ_ONLY)
    accessor = fields.text("AccessorID")
    secret = fields.text("SecretID")
    ttl_s = fields.duration_s("ExpirationTTL")
    expires_ms, zone_s = _parse_time(fields, "ExpirationTime")
    if ttl_s and expires_ms:
        raise BadRequest("Token Expiration TTL and Expiration Time cannot both be set")
    row = Token(
        accessor_id=accessor,
        secret=SealedSecret(),
        description=fields.text("Description"),
        grants=parse_grants(fields, state),
        local=fields.boolean("Local"),
        auth_method=fields.text("AuthMethod"),
        expires_ms=now_ms + round(ttl_s * 1000) if ttl_s else expires_ms,
        expires_zone_s=zone_s,
    )
    return row, secret


def _parse_time(fields: Fields, name: str) -> tuple[int, int]:
    """Returns Unix milliseconds, and the seconds by which its zone is ahead of UTC."""
    text = fields.text(name)
    if not text or text.startswith("0001-01-01"):  # Go's zero time
        return 0, 0
    with suppress(ValueError):
        return parse_rfc3339_ms(text)
    raise Undecodable(f"{name} must be a time such as 2026-01-31T12:00:00Z, with its zone")


def parse_policy(fields: Fields, old_rules: str = "") -> Policy:
    """Parses the body of a request that writes an ACL policy.

    `ValidDatacenters` overrides `Datacenters`, because Ansible sends it beside the `Datacenters` that it has
    read. A row of the list of policies has a `Hash` but no rules, so sending it back keeps `old_rules`.
    """
    is_listed = fields.has("Hash") and not fields.has("Rules")
    ignore_read_only(fields)
    datacenters = fields.texts("Datacenters")
    if fields.has("ValidDatacenters"):
        valid = fields.texts("ValidDatacenters")
        if datacenters and not valid:  # some clients send an empty list for each field that they do not set
            raise BadRequest("Datacenters conflicts with an empty ValidDatacenters; to allow all, empty both")
        datacenters = valid
    return Policy(
        id=fields.text("ID"),
        name=fields.text("Name"),
        description=fields.text("Description"),
        rules=old_rules if is_listed else normalize_rules(fields.long_text("Rules")),
        datacenters=datacenters,
    )


def parse_role(fields: Fields, state: State) -> Role:
    ignore_read_only(fields)
    if fields.raw("Rules"):  # generated clients send an empty list
        raise BadRequest("Rules: a role cannot have rules; put them into a policy")
    return Role(
        id=fields.text("ID"),
        name=fields.text("Name"),
        description=fields.text("Description"),
        grants=parse_grants(fields, state),
    )


def parse_auth_method(fields: Fields) -> AuthMethod:
    """`has_default_ttl` tells that the body has no MaxTokenTTL."""
    ignore_read_only(fields, (*_READ_ONLY, "DefaultTokenTTL"))
    ttl_s = fields.duration_s("MaxTokenTTL", math.inf)
    has_default_ttl = ttl_s == math.inf
    config = orjson.dumps(normalize_config(fields.mapping("Config")), option=orjson.OPT_SORT_KEYS)
    if len(config) > CONFIG_BYTES_MAX:
        raise BadRequest(f"Config: is over {CONFIG_BYTES_MAX} bytes")
    if fields.raw("NamespaceRules"):
        raise BadRequest(
            "NamespaceRules: Weft has no namespaces, so a login's token would apply to the whole cluster; "
            "to ask for that, omit the field"
        )
    return AuthMethod(
        name=fields.text("Name"),
        type=fields.text("Type"),
        display_name=fields.text("DisplayName"),
        description=fields.text("Description"),
        max_token_ttl_ms=0 if has_default_ttl else round(ttl_s * 1000),
        token_locality=fields.text("TokenLocality"),
        config_json=config,
        has_default_ttl=has_default_ttl,
    )


def parse_binding_rule(fields: Fields) -> BindingRule:
    ignore_read_only(fields)
    return BindingRule(
        id=fields.text("ID"),
        auth_method=fields.text("AuthMethod"),
        bind_type=fields.text("BindType"),
        bind_name=fields.text("BindName"),
        description=fields.text("Description"),
        selector=fields.text("Selector"),
        bind_vars=fields.text_mapping("BindVars"),
    )


def parse_grants(fields: Fields, state: State) -> Grants:
    """Resolves policies and roles by ID or name. Raises BadRequest for an unknown policy or role."""
    links = fields.children("Policies", _parse_link)
    roles = fields.children("Roles", _parse_link)
    return Grants(
        policies=_unique(_resolve_policy_id(link, state) for link in links),
        roles=_unique(_resolve_role_id(link, state) for link in roles),
        service_identities=_unique(fields.children("ServiceIdentities", _parse_service_identity)),
        node_identities=_unique(fields.children("NodeIdentities", _parse_node_identity)),
        templated_policies=_unique(fields.children("TemplatedPolicies", _parse_templated_policy)),
    )


def parse_policy_link(fields: Fields, name: str, state: State) -> str:
    """Returns the id of the policy that the field names. Raises BadRequest."""
    if (link := fields.child(name, _parse_link)) is None:
        raise BadRequest(f'{name}: must specify a policy, as in {{"Name": "read-only"}}')
    return _resolve_policy_id(link, state)


def _unique(items: Iterable[T]) -> tuple[T, ...]:
    return tuple(dict.fromkeys(items))


def _parse_link(fields: Fields) -> tuple[str, str]:
    return fields.text("ID"), fields.text("Name")


def _resolve_policy_id(link: tuple[str, str], state: State) -> str:
    policy_id, name = link
    row = get_policy(state, policy_id) if policy_id else policy_by_name(state, name)
    if row is None:
        raise BadRequest(f"Cannot find policy {(policy_id or name)[:128]!r}")
    return row.id


def _resolve_role_id(link: tuple[str, str], state: State) -> str:
    role_id, name = link
    row = get_role(state, role_id) if role_id else role_by_name(state, name)
    if row is None:
        raise BadRequest(f"Cannot find role {(role_id or name)[:128]!r}")
    return row.id


def _parse_service_identity(fields: Fields) -> ServiceIdentity:
    return ServiceIdentity(fields.text("ServiceName"), fields.texts("Datacenters"))


def _parse_node_identity(fields: Fields) -> NodeIdentity:
    return NodeIdentity(fields.text("NodeName"), fields.text("Datacenter"))


def _parse_templated_policy(fields: Fields) -> TemplatedPolicy:
    name = fields.text("TemplateName")
    fields.raw("TemplateID")
    variables = fields.raw("TemplateVariables") or {}
    variable = read_strict(variables, fields.path("TemplateVariables"), lambda inner: inner.text("Name"))
    if isinstance(variables, dict) and any(value and value != variable for value in variables.values()):
        raise BadRequest("TemplateVariables: `Name` and `name` differ; set only one of them")
    return TemplatedPolicy(name, variable, fields.texts("Datacenters"))


def new_id(entropy: bytes) -> str:
    return str(uuid.UUID(bytes=entropy, version=4))
