"""registry.identity.resolve: from a token to what it may do, and how long an answer serves."""

import pytest

from ca.sealing import OperatorKey
from registry.acl.access import Access
from registry.acl.secrets import SecretBox
from registry.acl.templates import GLOBAL_MANAGEMENT_ID
from registry.catalog.state import State
from registry.catalog.tables.acl_policies import Policy
from registry.catalog.tables.acl_roles import (
    ROLES,
    Grants,
    NodeIdentity,
    Role,
    ServiceIdentity,
    TemplatedPolicy,
)
from registry.catalog.tables.acl_tokens import ANONYMOUS_ACCESSOR, TOKENS, Token
from registry.identity.resolve import ResolvedToken, TokenResolver
from tests.support.control_plane.acl import with_rows, without_row

BOX = SecretBox((OperatorKey(b"k" * 32),), "cluster")


def token(secret: str, grants: Grants, *, expires_ms: int = 0) -> Token:
    accessor = f"accessor of {secret}"
    return Token(accessor, BOX.seal(secret, accessor, b"\0" * 12), grants=grants, expires_ms=expires_ms)


def policy(name: str, rules: str, *datacenters: str) -> Policy:
    return Policy(f"id of {name}", name, rules=rules, datacenters=datacenters)


def resolve(
    tables: State, secret: str, *, resolver: TokenResolver | None = None, now_ms: int = 0
) -> ResolvedToken:
    found = (resolver or TokenResolver("dc1", default_allow=False)).by_secret(tables, BOX, secret, now_ms)
    assert found is not None
    return found


def test_unknown_secret_resolves_to_none() -> None:
    assert TokenResolver("dc1", default_allow=True).by_secret(State(), BOX, "who", 0) is None


@pytest.mark.parametrize("secret", ["", "anonymous"])
def test_empty_secret_resolves_to_anonymous_token(secret: str) -> None:
    found = resolve(State(), secret)
    assert found.is_anonymous
    assert not found.may.allows("node", "a", Access.READ)
    tables = with_rows(
        State(),
        policy("nodes", 'node_prefix "" { policy = "read" }'),
        Token(ANONYMOUS_ACCESSOR, grants=Grants(policies=("id of nodes",))),
    )
    assert resolve(tables, secret).may.allows("node", "a", Access.READ)


def test_token_combines_policies_roles_and_identities() -> None:
    tables = with_rows(
        State(),
        policy("keys", 'key_prefix "app/" { policy = "write" }'),
        policy("ops", 'operator = "read"'),
        Role("r1", "role", grants=Grants(("id of ops",), (), (ServiceIdentity("web"),))),
        token(
            "s",
            Grants(
                policies=("id of keys", "gone"),
                roles=("r1", "gone"),
                node_identities=(NodeIdentity("n1", "dc1"), NodeIdentity("n2", "dc2")),
                templated_policies=(TemplatedPolicy("builtin/dns"),),
            ),
        ),
    )
    may = resolve(tables, "s").may
    assert may.allows("key", "app/x", Access.WRITE)
    assert may.allows("operator", "", Access.READ)
    assert may.allows("service", "web", Access.WRITE)
    assert may.allows("node", "n1", Access.WRITE)
    assert not may.allows("node", "n2", Access.WRITE)
    assert may.allows("query", "q", Access.READ)
    assert not may.allows("acl", "", Access.READ)


def test_policies_and_identities_of_other_datacenters_do_not_count() -> None:
    tables = with_rows(
        State(),
        policy("far", 'operator = "write"', "dc2"),
        token("s", Grants(("id of far",), service_identities=(ServiceIdentity("web", ("dc2",)),))),
    )
    assert not resolve(tables, "s").may.allows("operator", "", Access.READ)
    assert not resolve(tables, "s").may.allows("service", "web", Access.READ)


def test_global_management_policy_is_built_in() -> None:
    tables = with_rows(State(), token("s", Grants((GLOBAL_MANAGEMENT_ID,))))
    assert resolve(tables, "s").may.allows("acl", "", Access.WRITE)


def test_expired_token_does_not_resolve() -> None:
    tables = with_rows(State(), token("s", Grants((GLOBAL_MANAGEMENT_ID,)), expires_ms=1000))
    resolver = TokenResolver("dc1", default_allow=False)
    assert resolver.by_secret(tables, BOX, "s", 999) is not None
    assert resolver.by_secret(tables, BOX, "s", 1000) is None


def test_resolution_is_cached_until_token_role_or_policy_changes() -> None:
    resolver = TokenResolver("dc1", default_allow=False)
    tables = with_rows(
        State(),
        policy("p", 'operator = "read"'),
        Role("r", "r", grants=Grants(("id of p",))),
        token("s", Grants(roles=("r",))),
    )
    first = resolve(tables, "s", resolver=resolver)
    unrelated = with_rows(tables, policy("other", 'acl = "write"'))
    assert resolve(unrelated, "s", resolver=resolver).may is first.may
    changed = with_rows(tables, policy("p", 'operator = "write"'))
    assert resolve(changed, "s", resolver=resolver).may.allows("operator", "", Access.WRITE)
    without = without_row(tables, ROLES, "r")
    assert not resolve(without, "s", resolver=resolver).may.allows("operator", "", Access.READ)
    assert resolver.by_secret(without_row(tables, TOKENS, "accessor of s"), BOX, "s", 0) is None
