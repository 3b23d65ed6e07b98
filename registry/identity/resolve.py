"""Resolves a token to its rights, through its policies, roles and identities. Sans-IO.

A cached result is valid while the state holds the same token, policy and role objects. They are immutable, so
a changed policy is a new object. Each call looks up the token first, so no cached right outlives its token.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from weft.pb.catalog.v1.command_pb2 import Condition

from ..acl.authorizer import Authorizer
from ..acl.caller import Caller
from ..acl.rules import Rules, parse_rules
from ..acl.secrets import SecretBox, is_placeholder
from ..acl.templates import TEMPLATES
from ..catalog.conditions import unchanged
from ..catalog.state import State
from ..catalog.tables.acl_policies import BUILT_IN_POLICIES, POLICIES, Policy, get_policy
from ..catalog.tables.acl_roles import ROLES, Grants, Role, get_role
from ..catalog.tables.acl_tokens import (
    ANONYMOUS_ACCESSOR,
    ANONYMOUS_SECRET,
    TOKENS,
    TOKENS_BY_CODE,
    Token,
    get_token,
)

CACHED_MAX = 4096  # cached tokens, a few KiB each; a full cache is cleared


@dataclass(frozen=True, slots=True)
class ResolvedToken:
    token: Token
    may: Authorizer
    is_anonymous: bool = False
    conditions: tuple[Condition, ...] = ()

    @property
    def caller(self) -> Caller:
        token = self.token
        return Caller(
            self.may, token.accessor_id, self.is_anonymous, token.display_name, conditions=self.conditions
        )


@dataclass(frozen=True, slots=True)
class _Links:
    policies: tuple[Policy, ...]
    roles: tuple[Role, ...]


class TokenResolver:
    """Resolves tokens to permissions, with a cache. `default_allow` applies if no ACL rule matches."""

    def __init__(self, datacenter: str, *, default_allow: bool) -> None:
        self._datacenter = datacenter
        self._default_allow = default_allow
        self._cache: dict[str, tuple[Token, _Links, ResolvedToken]] = {}  # by accessor id
        self._parsed: dict[str, tuple[Policy, Rules]] = {}  # by policy id

    def by_secret(self, state: State, box: SecretBox, secret: str, now_ms: int) -> ResolvedToken | None:
        """Resolves a secret; "" is the anonymous token. Returns None for an unknown or expired token."""
        if secret in ("", ANONYMOUS_SECRET):
            return self.anonymous(state)
        if is_placeholder(secret):  # never match a placeholder, which an old token may have as its secret
            return None
        for code in box.lookup_hmacs(secret):
            if token := state[TOKENS_BY_CODE].get((code,)):
                return self.resolve_token(state, token, now_ms)
        return None

    def anonymous(self, state: State) -> ResolvedToken:
        token = get_token(state, ANONYMOUS_ACCESSOR)
        assert token is not None
        return self._resolve(state, token)

    def resolve_token(self, state: State, token: Token, now_ms: int) -> ResolvedToken | None:
        if token.expires_ms and token.expires_ms <= now_ms:
            return None
        return self._resolve(state, token)

    def _resolve(self, state: State, token: Token) -> ResolvedToken:
        links = _resolve_links(state, token.grants)
        cached = self._cache.get(token.accessor_id)
        if cached and cached[0] is token and _are_same_links(cached[1], links):
            return cached[2]
        rules = (
            *self._rules(links),
            *map(parse_rules, _identity_rules(token.grants, links.roles, self._datacenter)),
        )
        may = Authorizer(rules, default_allow=self._default_allow)
        stored = (policy for policy in links.policies if policy.id not in BUILT_IN_POLICIES)
        conditions = (
            unchanged(state, TOKENS, token.accessor_id),
            *(unchanged(state, ROLES, role.id) for role in links.roles),
            *(unchanged(state, POLICIES, policy.id) for policy in stored),
        )
        resolved = ResolvedToken(token, may, token.accessor_id == ANONYMOUS_ACCESSOR, conditions)
        if len(self._cache) >= CACHED_MAX:
            self._cache.clear()
        self._cache[token.accessor_id] = (token, links, resolved)
        return resolved

    def _rules(self, links: _Links) -> Iterator[Rules]:
        for row in links.policies:
            if applies_in(row.datacenters, self._datacenter):
                yield self._parse(row)

    def _parse(self, row: Policy) -> Rules:
        cached = self._parsed.get(row.id)
        if cached and cached[0] is row:
            return cached[1]
        rules = parse_rules(row.rules)
        if len(self._parsed) >= CACHED_MAX:
            self._parsed.clear()
        self._parsed[row.id] = (row, rules)
        return rules


def policy_texts(state: State, grants: Grants, datacenter: str) -> list[str]:
    links = _resolve_links(state, grants)
    texts = [policy.rules for policy in links.policies if applies_in(policy.datacenters, datacenter)]
    return [*texts, *_identity_rules(grants, links.roles, datacenter)]


def _resolve_links(state: State, grants: Grants) -> _Links:
    roles = tuple(role for role_id in grants.roles if (role := get_role(state, role_id)))
    ids = dict.fromkeys(
        (*grants.policies, *(policy_id for role in roles for policy_id in role.grants.policies))
    )
    return _Links(tuple(policy for policy_id in ids if (policy := get_policy(state, policy_id))), roles)


def _are_same_links(one: _Links, other: _Links) -> bool:
    before = (*one.policies, *one.roles)
    now = (*other.policies, *other.roles)
    return len(before) == len(now) and all(a is b for a, b in zip(before, now, strict=True))


def _identity_rules(grants: Grants, roles: tuple[Role, ...], datacenter: str) -> Iterator[str]:
    for granted in (grants, *(role.grants for role in roles)):
        for service in granted.service_identities:
            if applies_in(service.datacenters, datacenter):
                yield TEMPLATES["builtin/service"].render(service.service_name)
        for node in granted.node_identities:
            if node.datacenter == datacenter:
                yield TEMPLATES["builtin/node"].render(node.node_name)
        for templated in granted.templated_policies:
            if applies_in(templated.datacenters, datacenter):
                yield TEMPLATES[templated.template_name].render(templated.name)


def applies_in(datacenters: tuple[str, ...], datacenter: str) -> bool:
    return not datacenters or datacenter in datacenters
