"""Decides whether a set of rules allows a request.

An exact rule beats any prefix, and a longer prefix beats a shorter prefix. Among rules for the same label,
"deny" wins, and otherwise the most generous rule. If no rule matches, the default decides.
"""

from collections.abc import Iterable, Iterator

from .access import LABELLED, PLAIN, Access, Grant
from .rules import Rule, Rules

ANY = "*"
_LIKE_OPERATOR = ("mesh", "peering")  # resources that default to the `operator` rule, as in Consul
_DEFAULT_ALLOW_GRANTS = {
    "acl": Grant.DENY,
    "keyring": Grant.READ,
    "operator": Grant.READ,
    "peering": Grant.READ,
}
"""The access that the default policy "allow" gives to sensitive resources. It is limited because a token that
may write them could gain any other right. Consul grants full access to keyring, operator and peering."""


class _Labels:
    """The ACL rules of one resource type, indexed by label (the name or prefix in the rule)."""

    __slots__ = ("_exact", "_lengths", "_prefixes")

    def __init__(self) -> None:
        self._exact: dict[str, Grant] = {}
        self._prefixes: dict[str, Grant] = {}
        self._lengths: tuple[int, ...] = ()  # the prefix lengths, longest first

    def add(self, label: str, is_prefix: bool, grant: Grant) -> None:
        table = self._prefixes if is_prefix else self._exact
        table[label] = max(grant, table.get(label, grant))
        if is_prefix:
            self._lengths = tuple(sorted({*self._lengths, len(label)}, reverse=True))

    def find(self, label: str) -> Grant | None:
        grant = self._exact.get(label)
        if grant is None and self._prefixes:
            grant = self.find_prefix(label)
        return grant

    def find_prefix(self, label: str) -> Grant | None:
        for length in self._lengths:
            if length <= len(label) and (grant := self._prefixes.get(label[:length])) is not None:
                return grant
        return None

    def labels(self) -> set[tuple[str, bool]]:
        """The label of each rule, and whether it is a prefix."""
        return {(label, False) for label in self._exact} | {(prefix, True) for prefix in self._prefixes}

    def grants_under(self, prefix: str) -> Iterator[Grant]:
        for table in (self._exact, self._prefixes):
            yield from (grant for label, grant in table.items() if label.startswith(prefix))

    def all_grants(self) -> Iterator[Grant]:
        yield from self._exact.values()
        yield from self._prefixes.values()

    def allows_any(self, access: Access, default: bool) -> bool:
        """Whether any label allows `access`. A rule for the empty prefix replaces the default."""
        by_default = default and "" not in self._prefixes
        return by_default or any(grant.allows(access) for grant in self.all_grants())


class Authorizer:
    """Evaluates one set of policies. It is immutable, and equal policies give equal results."""

    __slots__ = ("_default", "_intentions", "_labels", "_plain")

    def __init__(self, policies: Iterable[Rules], *, default_allow: bool) -> None:
        self._default = default_allow
        self._plain: dict[str, Grant] = {}
        self._labels: dict[str, _Labels] = {}
        self._intentions = _Labels()
        for rules in policies:
            for resource, grant in rules.plain:
                self._plain[resource] = max(grant, self._plain.get(resource, grant))
            for rule in rules.labelled:
                labels = self._labels.setdefault(rule.resource, _Labels())
                if rule.grant:
                    labels.add(rule.label, rule.is_prefix, rule.grant)
                intentions = rule.intentions or _implied_intention_grant(rule.grant)
                if rule.resource == "service" and intentions:
                    self._intentions.add(rule.label, rule.is_prefix, intentions)
        if operator := self._plain.get("operator"):
            self._plain = dict.fromkeys(_LIKE_OPERATOR, operator) | self._plain
        if default_allow:
            self._plain = _DEFAULT_ALLOW_GRANTS | self._plain

    def allows(self, resource: str, label: str, access: Access) -> bool:
        """Whether `access` is allowed. `label` is "" for a resource without names, such as `operator`."""
        if (plain := self._plain.get(resource)) is not None:
            return plain.allows(access)
        labels = self._labels.get(resource)
        grant = labels.find(label) if labels else None
        return self._default if grant is None else grant.allows(access)

    def allows_explicitly(self, resource: str, label: str, access: Access) -> bool:
        labels = self._labels.get(resource)
        grant = labels.find(label) if labels else None
        return grant is not None and grant.allows(access)

    def allows_all(self, resource: str, access: Access, prefix: str = "") -> bool:
        labels = self._labels.get(resource)
        if labels is None:
            return self._default
        prefix_grant = labels.find_prefix(prefix)
        general = self._default if prefix_grant is None else prefix_grant.allows(access)
        return general and all(grant.allows(access) for grant in labels.grants_under(prefix))

    def allows_any(self, resource: str, access: Access) -> bool:
        labels = self._labels.get(resource)
        return labels.allows_any(access, self._default) if labels else self._default

    def allows_any_intention(self, access: Access) -> bool:
        return self._intentions.allows_any(access, self._default)

    def allows_intention(self, destination: str, access: Access) -> bool:
        """Whether `access` to the intentions of `destination` is allowed. For "*", a read needs that right on
        at least one service, and a write needs it on all services."""
        if destination == ANY and access is Access.READ:
            return self._intentions.allows_any(access, self._default)
        if destination == ANY:
            deciding = self._intentions.find_prefix("")
            general = self._default if deciding is None else deciding.allows(access)
            return general and all(grant.allows(access) for grant in self._intentions.all_grants())
        deciding = self._intentions.find(destination)
        return self._default if deciding is None else deciding.allows(access)

    def intersection(self, other: Authorizer) -> Rules:
        """Returns rules that allow what the rules of both allow, and deny all else."""
        labelled = []
        for resource in LABELLED:
            both = [authorizer._labels.get(resource, _Labels()) for authorizer in (self, other)]
            intentions = [self._intentions, other._intentions] if resource == "service" else []
            for label, is_prefix in sorted(
                {("", True)}.union(*(labels.labels() for labels in both + intentions))
            ):
                find = _Labels.find_prefix if is_prefix else _Labels.find
                grant = _weakest_grant(find(labels, label) for labels in both)
                on_intentions = (
                    _weakest_grant(find(labels, label) for labels in intentions) if intentions else None
                )
                labelled.append(Rule(resource, label, is_prefix, grant, on_intentions))
        plain = (
            (name, _weakest_grant(authorizer._plain.get(name) for authorizer in (self, other)))
            for name in PLAIN
        )
        return Rules(tuple(labelled), tuple(plain))


def _weakest_grant(grants: Iterable[Grant | None]) -> Grant:
    given = [grant or Grant.DENY for grant in grants]
    return Grant.DENY if Grant.DENY in given else min(given)


def _implied_intention_grant(grant: Grant | None) -> Grant | None:
    return Grant.READ if grant and grant is not Grant.DENY else grant


ALLOW_ALL = Authorizer((Rules(plain=tuple((name, Grant.WRITE) for name in PLAIN)),), default_allow=True)
"""Allows everything, including changes to ACLs."""
DEFAULT_ALLOW = Authorizer((), default_allow=True)
"""The rights of a token without rules under the default policy "allow"."""
DENY_ALL = Authorizer((), default_allow=False)
