"""Finds the ACL rights and logins that one state grants and another does not."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import cached_property, lru_cache, partial
from itertools import batched
from typing import Any

from weft.kernel.steps import Steps
from weft.protocol.peers import qualified

from ..acl.access import PLAIN, Access, Grant
from ..acl.authorizer import Authorizer
from ..acl.rules import Rules, parse_rules
from ..catalog.rows import same_content
from ..catalog.state import State
from ..catalog.table import Index, Table
from ..catalog.tables.acl_auth_methods import AUTH_METHODS, AuthMethod
from ..catalog.tables.acl_binding_rules import BINDING_RULES, BindingRule
from ..catalog.tables.acl_policies import POLICIES, POLICIES_BY_NAME
from ..catalog.tables.acl_roles import NO_GRANTS, ROLES, ROLES_BY_NAME, Grants
from ..catalog.tables.acl_tokens import ANONYMOUS_ACCESSOR, TOKENS, Token, get_token
from ..catalog.tables.imported_acl import IMPORTED_ACL, TOKEN
from ..catalog.tables.peerings import PEERINGS, established_peer
from ..catalog.tables.shared_roles import (
    ROLE_EXPORTS,
    ROLE_IMPORTS,
    TOKEN_BLOCKS,
    exported_to,
    peers_with_token,
)
from ..changes.access.finding import States
from ..identity.resolve import policy_texts
from .changed import changed_rows

_CACHED_MAX = 1024
_TOKENS_PER_STEP = 256
_UNNAMED = "\0"  # after a prefix, it gives a name that no other rule has
_TABLES: dict[str, Table[Any]] = {"policy": POLICIES, "role": ROLES}
_BY_NAME: dict[str, Index[Any]] = {"policy": POLICIES_BY_NAME, "role": ROLES_BY_NAME}

Texts = frozenset[str]


class RightsComparison:
    """Compares `after` with `before`. `default_allow` applies if no ACL rule matches."""

    def __init__(self, before: State, after: State, *, default_allow: bool) -> None:
        self._before = before
        self._after = after
        self._states = States(before, after)
        self._default_allow = default_allow
        self._parse = lru_cache(_CACHED_MAX)(parse_rules)
        self._allows_more = lru_cache(_CACHED_MAX)(self._compare)
        self._was = partial(_texts, before)
        self._now = partial(_texts, after)
        self._by_grants: dict[Grants, list[Token]] | None = None

    def widenings(self) -> Iterator[str | None]:
        """Yields a sentence for each. Yielding None lets other work run."""
        yield from self._policies_and_roles()
        yield from self._logins()
        yield from self._ceilings()
        yield from self._tokens()

    def narrowed_tokens(self) -> Iterator[str | None]:
        """Yields the accessor of each token that loses a right, or ends."""
        for old, new in self._changed_tokens():
            has_lost = old and (not new or self._allows_more(self._now(new.grants), self._was(old.grants)))
            yield old.accessor_id if old and has_lost else None
        for grants, tokens in (yield from self._relinked_tokens()).items():
            if self._allows_more(self._now(grants), self._was(grants)):
                yield from (token.accessor_id for token in tokens)
            yield None
        blocked = {new.token for _, new in changed_rows(self._states, TOKEN_BLOCKS) if new}
        for consent in self._before[ROLE_IMPORTS].values():
            kept = self._after[ROLE_IMPORTS].get((consent.peer,))
            ceiling = _link("policy", kept.ceiling) if kept else NO_GRANTS
            is_lower = self._reverse._is_wider_link(ceiling, _link("policy", consent.ceiling))
            if not (is_lower or blocked):
                continue
            for row in self._before[IMPORTED_ACL].prefix((consent.peer, TOKEN)):
                yield qualified(row.id, row.peer) if is_lower or row.id in blocked else None

    def loses_service(self, accessor: str, service: str) -> bool:
        """Whether a token that stays may no longer register the service."""
        old = get_token(self._before, accessor)
        new = get_token(self._after, accessor)
        if not (old and new):
            return False
        had = self._authorizer(self._was(old.grants)).allows("service", service, Access.WRITE)
        has = self._authorizer(self._now(new.grants)).allows("service", service, Access.WRITE)
        return had and not has

    def peers_with_wider_copies(self, narrowed: Iterable[str]) -> Iterator[str | None]:
        """Yields the peers that may go on granting what a shared role, or one of these tokens, has lost."""
        if not len(self._before[PEERINGS]):
            return
        peers = set[str]()
        for accessor in narrowed:
            if token := self._before[TOKENS].get((accessor,)):
                peers |= peers_with_token(self._before, token)
            yield None
        for old, new in changed_rows(self._states, TOKENS):
            if old and new:
                peers.update(exported_to(self._before, tuple({*old.grants.roles} - {*new.grants.roles})))
        for key, export in self._before[ROLE_EXPORTS].items():
            link = _link("role", export.role)
            if key not in self._after[ROLE_EXPORTS] or self._reverse._is_wider_link(link, link):
                peers.add(export.peer)
            yield None
        yield from (peer for peer in sorted(peers) if established_peer(self._after, peer))

    @cached_property
    def _reverse(self) -> RightsComparison:
        return RightsComparison(self._after, self._before, default_allow=self._default_allow)

    def _changed_tokens(self) -> Iterator[tuple[Token | None, Token | None]]:
        accessors = {key[0] for key in self._before[TOKENS].changed_keys(self._after[TOKENS])}
        if self._has_changed_links:
            accessors.add(ANONYMOUS_ACCESSOR)
        for accessor in sorted(accessors):
            yield get_token(self._before, accessor), get_token(self._after, accessor)

    def _relinked_tokens(self) -> Steps[dict[Grants, list[Token]]]:
        """Returns the unchanged tokens by their grants, but only if a policy or role has changed."""
        if not self._has_changed_links:
            return {}
        if self._by_grants is None:
            found = defaultdict[Grants, list[Token]](list)
            changed = {old.accessor_id for old, _ in self._changed_tokens() if old}
            for some in batched(self._before[TOKENS].values(), _TOKENS_PER_STEP, strict=False):
                for token in some:
                    if token.accessor_id not in changed:
                        found[token.grants].append(token)
                yield
            self._by_grants = found
        return self._by_grants

    @cached_property
    def _has_changed_links(self) -> bool:
        """A new policy or role counts only if a link leads to it already, as after a restore."""
        is_restored = self._before.floor != self._after.floor
        rows = (pair for table in _TABLES.values() for pair in changed_rows(self._states, table))
        return any(old or is_restored for old, _ in rows)

    def has_manager(self, state: State) -> Steps[bool]:
        """Whether a token that never expires may write ACLs."""
        for token in state[TOKENS].values():
            may = Authorizer(map(self._parse, _texts(state, token.grants)), default_allow=False)
            if not token.expires_ms and may.allows("acl", "", Access.WRITE):
                return True
            yield
        return False

    def _policies_and_roles(self) -> Iterator[str | None]:
        """One that comes back or goes counts only through the tokens and logins that use it."""
        if not self._has_changed_links:
            return
        for kind, table in _TABLES.items():
            for key, row in self._after[table].items():
                link = _link(kind, key[0])
                is_wider = key in self._before[table] and self._is_wider_link(link, link)
                yield f"{kind} {row.name} grants more" if is_wider else None

    def _tokens(self) -> Iterator[str | None]:
        for grants, tokens in (yield from self._relinked_tokens()).items():
            if self._allows_more(self._was(grants), self._now(grants)):
                others = f", like {len(tokens) - 1:,} more with the same links" if len(tokens) > 1 else ""
                yield f"{_name_of(tokens[0])} gets more rights{others}"
            yield None
        for present, token in self._changed_tokens():
            if present and token:
                name = _name_of(token)
                gained = tuple(role for role in token.grants.roles if role not in present.grants.roles)
                if self._allows_more(self._was(present.grants), self._now(token.grants)):
                    yield f"{name} gets more rights"
                elif peers := exported_to(self._after, gained):
                    yield f"{name} gets a role that is shared with {', '.join(peers)}"
            yield None

    def _ceilings(self) -> Iterator[str | None]:
        for key, consent in self._after[ROLE_IMPORTS].items():
            present = self._before[ROLE_IMPORTS].get(key)
            old = _link("policy", present.ceiling) if present else NO_GRANTS
            is_wider = self._is_wider_link(old, _link("policy", consent.ceiling))
            yield f"the shared roles of {consent.peer} get a higher ceiling" if is_wider else None

    def _logins(self) -> Iterator[str | None]:
        """Nobody can tell which claims a provider issues, so every difference in a condition counts."""
        tables: list[Table[Any]] = [AUTH_METHODS, BINDING_RULES, POLICIES, ROLES]
        if all(self._before[table] is self._after[table] for table in tables):
            return
        for key, method in self._after[AUTH_METHODS].items():
            present = self._before[AUTH_METHODS].get(key)
            is_wider = present is None or _may_admit_more(present, method)
            yield f"auth method {method.name} {'changes' if present else 'is added'}" if is_wider else None
        for key, rule in self._after[BINDING_RULES].items():
            known = self._before[BINDING_RULES].get(key)
            name = f"binding rule {rule.id} of {rule.auth_method}"
            if known is None or not same_content(rule, replace(known, description=rule.description)):
                yield f"{name} {'changes' if known else 'is added'}"
            else:
                yield from self._bound_links(rule, f"{name} grants more", self._after)
            yield None
        for key, rule in self._before[BINDING_RULES].items():
            if key not in self._after[BINDING_RULES] and (rule.auth_method,) in self._after[AUTH_METHODS]:
                text = f"binding rule {rule.id} of {rule.auth_method} stops denying"
                yield from self._bound_links(rule, text, State())
            yield None

    def _bound_links(self, rule: BindingRule, text: str, after: State) -> Iterator[str | None]:
        """Compares the policies or roles that a rule may bind by name with those of that name in `after`."""
        if rule.bind_type not in _BY_NAME:
            return
        start, variable, _ = rule.bind_name.partition("${")
        names = {start: None}
        if variable:
            for state in self._before, after:
                names |= dict.fromkeys(_names_with_prefix(state, rule.bind_type, start))
        for name in names:
            old, new = (_link_by_name(state, rule.bind_type, name) for state in (self._before, after))
            yield (
                f"{text} by {rule.bind_type} {name}" if old != new and self._is_wider_link(old, new) else None
            )

    def _is_wider_link(self, old: Grants, new: Grants) -> bool:
        """A lost deny counts, because it may have overruled another policy of the same token."""
        was = _texts(self._before, old)
        now = _texts(self._after, new)
        return was != now and (self._allows_more(was, now) or not self._denials(was) <= self._denials(now))

    def _denials(self, texts: Texts) -> set[object]:
        denials = set[object]()
        for rules in map(self._parse, texts):
            denials.update(rule for rule in rules.labelled if Grant.DENY in (rule.grant, rule.intentions))
            denials.update(resource for resource, grant in rules.plain if grant is Grant.DENY)
        return denials

    def _authorizer(self, texts: Texts) -> Authorizer:
        return Authorizer(map(self._parse, texts), default_allow=self._default_allow)

    def _compare(self, was: Texts, now: Texts) -> bool:
        if was == now:
            return False
        old = self._authorizer(was)
        new = self._authorizer(now)
        for resource, label in _requests([self._parse(text) for text in was | now]):
            for access in Access:
                if new.allows(resource, label, access) > old.allows(resource, label, access):
                    return True
                if resource == "service" and (
                    new.allows_intention(label, access) > old.allows_intention(label, access)
                ):
                    return True
        return False


def _requests(policies: list[Rules]) -> Iterator[tuple[str, str]]:
    """Yields one resource and name for each set of names that the rules treat alike."""
    for resource in PLAIN:
        yield resource, ""
    for rules in policies:
        for rule in rules.labelled:
            yield rule.resource, rule.label + _UNNAMED * rule.is_prefix


def _name_of(token: Token) -> str:
    return f"token {token.accessor_id}" + (token.display_name and f" ({token.display_name})")


def _texts(state: State, grants: Grants) -> Texts:
    return frozenset(policy_texts(state, grants, state.datacenter))


def _link(kind: str, row_id: str) -> Grants:
    return Grants(roles=(row_id,)) if kind == "role" else Grants(policies=(row_id,))


def _link_by_name(state: State, kind: str, name: str) -> Grants:
    row = state[_BY_NAME[kind]].get((name,))
    return _link(kind, row.id) if row else NO_GRANTS


def _names_with_prefix(state: State, kind: str, prefix: str) -> Iterator[str]:
    for (name,), _row in state[_BY_NAME[kind]].items((prefix,)):
        if not name.startswith(prefix):
            break
        yield name


def _may_admit_more(old: AuthMethod, new: AuthMethod) -> bool:
    lasts_longer = old.max_token_ttl_ms and not 0 < new.max_token_ttl_ms <= old.max_token_ttl_ms
    is_changed = (old.type, old.config_json) != (new.type, new.config_json)
    return bool(is_changed or lasts_longer or new.is_global > old.is_global)
