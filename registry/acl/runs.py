"""The right to register and run service instances on one node, without an ACL token that grants it.

An agent has it, as do an instance's credential and a service on the machine's allowlist (`weft machine`).
Unlike service:write, it changes no rule and acts nowhere else.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache

from weft.protocol.machines import SIDECAR_SUFFIX, split_entry

from .access import Grant
from .authorizer import Authorizer
from .rules import Rule, Rules

RIGHTS_CACHED_MAX = 1024

_READS_CATALOG = Authorizer(
    [Rules((Rule("service", "", True, Grant.READ), Rule("node", "", True, Grant.READ)))],
    default_allow=False,
)


@dataclass(frozen=True, slots=True)
class Runs:
    """What a caller may run on `node`: any instance of `entries`, and the single `instances`.

    Three callers have it. A local secret has the entry `wanted`, if the machine's list has it. A credential
    has its instance, as has an ended token on the few routes that know it. An agent has all of its machine.
    """

    node: str
    entries: frozenset[str] = frozenset()
    instances: Mapping[str, str] = field(default_factory=dict)  # the entry of each, by id
    reads_catalog: bool = False
    wanted: str = ""
    is_agent: bool = False
    is_assumed: bool = False  # no server could check the token, which may well have more rights

    @property
    def is_instance(self) -> bool:
        """Whether the caller only keeps instances that a token has registered."""
        return not (self.wanted or self.is_agent)

    def allows(self, node: str, service_id: str, entry: str) -> bool:
        return node == self.node and (entry in self.entries or self.instances.get(service_id) == entry)

    def allows_check(self, node: str, service_id: str, service_name: str) -> bool:
        """An agent reports the health of every instance on its node, whoever has registered it."""
        is_own = service_id in self.instances or service_name in _names(self.entries)
        return node == self.node and (self.is_agent or is_own)

    @property
    def reads(self) -> Authorizer:
        """What a caller may read who has no other right."""
        if self.reads_catalog:
            return _READS_CATALOG
        return _reads_of(self.node, self.entries.union(self.instances.values()))

    @property
    def explanation(self) -> str:
        """Says why a request was denied, or is "" if the rules of a token explain that."""
        if self.is_instance:
            return "a credential only keeps its instance, at its address; anything else needs a token"
        if self.is_agent:
            return ""
        if self.entries:
            return (
                f"a local secret may register and run instances of {self.wanted} on {self.node}, and no more"
            )
        return f"{self.node} may not run {self.wanted}; see: weft machine add {self.node} {self.wanted}"


def _names(entries: frozenset[str]) -> set[str]:
    """The names of the catalog's services that make up these entries."""
    names = set[str]()
    for kind, name in map(split_entry, entries):
        names |= {name} if kind else {name, name + SIDECAR_SUFFIX}
    return names


@lru_cache(RIGHTS_CACHED_MAX)
def _reads_of(node: str, entries: frozenset[str]) -> Authorizer:
    rules = [Rule("service", name, False, Grant.READ) for name in _names(entries)]
    if entries:
        rules.append(Rule("node", node, False, Grant.READ))
    return Authorizer([Rules(tuple(rules))], default_allow=False)
