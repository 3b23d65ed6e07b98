"""The bodies of ACL objects, and their rows. A client may send back the JSON that a read returned."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Annotated, NotRequired, TypedDict

import orjson

from weft.answers import Duration
from weft.answers import acl as answers
from weft.answers.marks import UNLISTED, Reading
from weft.formats.json_body import Undecodable
from weft.formats.reader import read, seconds
from weft.kernel.timestamps import parse_rfc3339_ms

from ...acl.limits import CONFIG_BYTES_MAX
from ...acl.rules import normalize_rules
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
from ..http.errors import BadRequest
from ..http.tenancy import Tenancy

_STAMPS = ("CreateIndex", "ModifyIndex", "CreateTime", "Legacy", "SharedWith")
READ_ONLY = ("Hash", *_STAMPS)
_TOKEN_READ_ONLY = (
    *("Login", "ExpandedPolicies", "ExpandedRoles", "NamespaceDefaultPolicyIDs", "NamespaceDefaultRoleIDs"),
    *("AgentACLDefaultPolicy", "AgentACLDownPolicy", "ResolvedByAgent"),
)
_NO_NAMESPACES = (
    "Weft has no namespaces, so a login's token would apply to the whole cluster; "
    "to ask for that, omit the field"
)


@Reading(ignores=(*READ_ONLY, *_TOKEN_READ_ONLY), lacks=("Home", "Runs", "Ended", "Blocked"))
class TokenBody(answers.Token, Tenancy):
    ExpirationTTL: Annotated[
        Duration, "Only in a request that creates the token, in place of `ExpirationTime`."
    ]


@Reading(ignores=_STAMPS)
class PolicyBody(answers.Policy, Tenancy):
    ValidDatacenters: NotRequired[Annotated[list[str], UNLISTED]]


@Reading(
    ignores=READ_ONLY,
    lacks=("Home", "Error"),
    refuses={"Rules": "a role cannot have rules; put them into a policy"},
)
class RoleBody(answers.Role, Tenancy):
    Roles: Annotated[list[answers.Link], UNLISTED]


@Reading(ignores=(*READ_ONLY, "DefaultTokenTTL"), refuses={"NamespaceRules": _NO_NAMESPACES})
class AuthMethodBody(answers.AuthMethod, Tenancy):
    pass


@Reading(ignores=READ_ONLY)
class BindingRuleBody(answers.BindingRule, Tenancy):
    pass


class TemplateVariables(TypedDict):
    Name: Annotated[str, "The service or node that the policy is for."]


def to_token(body: TokenBody, state: State, now_ms: int) -> Token:
    """Returns the requested token, without its secret."""
    ttl_s = seconds(body["ExpirationTTL"])
    expires_ms, zone_s = _parse_expiry(body.get("ExpirationTime", ""))
    if ttl_s and expires_ms:
        raise BadRequest("Token Expiration TTL and Expiration Time cannot both be set")
    return Token(
        accessor_id=body["AccessorID"],
        description=body["Description"],
        grants=_to_grants(body, state),
        local=body["Local"],
        auth_method=body.get("AuthMethod", ""),
        expires_ms=now_ms + round(ttl_s * 1000) if ttl_s else expires_ms,
        expires_zone_s=zone_s,
    )


def _parse_expiry(text: str) -> tuple[int, int]:
    """Returns Unix milliseconds, and the seconds by which its zone is ahead of UTC."""
    if not text or text.startswith("0001-01-01"):  # Go's zero time
        return 0, 0
    with suppress(ValueError):
        expires_ms, zone_s = parse_rfc3339_ms(text)
        return max(1, expires_ms), zone_s  # 0 would mean never
    raise Undecodable("ExpirationTime must be a time such as 2026-01-31T12:00:00Z, with its zone")


def to_policy(body: PolicyBody, old_rules: str = "") -> Policy:
    """`ValidDatacenters` overrides `Datacenters`, because Ansible sends it beside the `Datacenters` that it
    has read. A row of the list of policies has a `Hash` but no rules, so sending it back keeps `old_rules`.
    """
    is_listed = body["Hash"] is not None and "Rules" not in body
    datacenters = body.get("ValidDatacenters", body.get("Datacenters", []))
    if body.get("Datacenters") and not datacenters:  # some clients send an empty list for each unset field
        raise BadRequest("Datacenters conflicts with an empty ValidDatacenters; to allow all, empty both")
    return Policy(
        id=body["ID"],
        name=body["Name"],
        description=body["Description"],
        rules=old_rules if is_listed else normalize_rules(body.get("Rules", "")),
        datacenters=tuple(datacenters),
    )


def to_role(body: RoleBody, state: State) -> Role:
    return Role(body["ID"], body["Name"], body["Description"], grants=_to_grants(body, state))


def to_auth_method(body: AuthMethodBody) -> AuthMethod:
    config = orjson.dumps(normalize_config(body.get("Config", {})), option=orjson.OPT_SORT_KEYS)
    if len(config) > CONFIG_BYTES_MAX:
        raise BadRequest(f"Config: is over {CONFIG_BYTES_MAX} bytes")
    ttl_s = seconds(body.get("MaxTokenTTL"))
    return AuthMethod(
        name=body["Name"],
        type=body["Type"],
        display_name=body["DisplayName"],
        description=body["Description"],
        max_token_ttl_ms=max(1, round(ttl_s * 1000)) if ttl_s else 0,  # 0 would mean no end
        token_locality=body["TokenLocality"],
        config_json=config,
        has_default_ttl=not body.get("MaxTokenTTL"),
    )


def to_binding_rule(body: BindingRuleBody) -> BindingRule:
    return BindingRule(
        id=body["ID"],
        auth_method=body["AuthMethod"],
        bind_type=body["BindType"],
        bind_name=body["BindName"],
        description=body["Description"],
        selector=body["Selector"],
        bind_vars=body.get("BindVars", {}),
    )


def _to_grants(body: TokenBody | RoleBody, state: State) -> Grants:
    """Resolves policies and roles by ID or name. Raises BadRequest for an unknown policy or role."""
    return Grants(
        policies=_unique(resolve_policy_id(link, state) for link in body["Policies"]),
        roles=_unique(_resolve_role_id(link, state) for link in body["Roles"]),
        service_identities=_unique(
            ServiceIdentity(identity["ServiceName"], tuple(identity.get("Datacenters", ())))
            for identity in body["ServiceIdentities"]
        ),
        node_identities=_unique(
            NodeIdentity(identity["NodeName"], identity["Datacenter"]) for identity in body["NodeIdentities"]
        ),
        templated_policies=_unique(_to_templated(body["TemplatedPolicies"])),
    )


def _unique[T](items: Iterable[T]) -> tuple[T, ...]:
    return tuple(dict.fromkeys(items))


def resolve_policy_id(link: answers.Link, state: State) -> str:
    row = get_policy(state, link["ID"]) if link["ID"] else policy_by_name(state, link["Name"])
    if row is None:
        raise BadRequest(f"Cannot find policy {(link['ID'] or link['Name'])[:128]!r}")
    return row.id


def _resolve_role_id(link: answers.Link, state: State) -> str:
    row = get_role(state, link["ID"]) if link["ID"] else role_by_name(state, link["Name"])
    if row is None:
        raise BadRequest(f"Cannot find role {(link['ID'] or link['Name'])[:128]!r}")
    return row.id


def _to_templated(policies: list[answers.TemplatedPolicy]) -> Iterator[TemplatedPolicy]:
    for at, policy in enumerate(policies):
        path = f"TemplatedPolicies[{at}].TemplateVariables"
        given = {key: value for key, value in policy.get("TemplateVariables", {}).items() if value}
        name = read(TemplateVariables, given, path)["Name"]
        yield TemplatedPolicy(policy["TemplateName"], name, tuple(policy.get("Datacenters", ())))
