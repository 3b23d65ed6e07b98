"""Whether an answer tells, and a change does, more than a token's rights allow.

Both are held against what `rights` says; the product is not asked.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote

import dns.message

from registry.catalog.state import State
from registry.catalog.table import Table
from registry.catalog.tables import acl_tokens
from registry.catalog.tables.acl_auth_methods import AUTH_METHODS
from registry.catalog.tables.acl_binding_rules import BINDING_RULES
from registry.catalog.tables.acl_policies import POLICIES
from registry.catalog.tables.acl_roles import ROLES
from registry.catalog.tables.checks import CHECKS
from registry.catalog.tables.config_entries import CONFIG_ENTRIES
from registry.catalog.tables.coordinates import COORDINATES
from registry.catalog.tables.events import EVENTS
from registry.catalog.tables.experiments import EXPERIMENTS
from registry.catalog.tables.imported_acl import IMPORTED_ACL
from registry.catalog.tables.intentions import INTENTIONS
from registry.catalog.tables.join_tokens import JOIN_TOKENS
from registry.catalog.tables.kv import KV
from registry.catalog.tables.members import MEMBERS
from registry.catalog.tables.nodes import NODES
from registry.catalog.tables.prepared_queries import QUERIES
from registry.catalog.tables.roots import ROOTS
from registry.catalog.tables.services import SERVICES
from registry.catalog.tables.sessions import SESSIONS
from registry.catalog.tables.shared_roles import CONSENTS
from tests.registry.access.populated_registry import TOKENS, PopulatedRegistry
from tests.registry.access.requests import OPEN, Ask
from tests.registry.access.rights import Rules

OWNERS: Mapping[Table[Any], Callable[[Any], str]] = {
    NODES: lambda row: f"node:write {row.name}",
    SERVICES: lambda row: f"service:write {row.name} | node:write {row.node}",
    CHECKS: lambda row: f"node:write {row.node}" + _or_service(row.service_name),
    INTENTIONS: lambda row: f"intention:write {row.destination}",
    CONFIG_ENTRIES: lambda row: _of_entry(row.kind, row.name),
    KV: lambda row: f"key:write {row.key}",
    SESSIONS: lambda row: f"session:write {row.node} | node:write {row.node}",
    EVENTS: lambda row: f"event:write {row.name}",
    COORDINATES: lambda row: f"node:write {row.node}",
    QUERIES: lambda row: f"query:write {row.name}",
    EXPERIMENTS: lambda row: f"service:write {row.service}",
    JOIN_TOKENS: lambda row: "acl:write",
    acl_tokens.TOKENS: lambda row: " | ".join(
        ("acl:write", *(f"membership:=write {it.node_name}" for it in row.grants.node_identities))
    ),
    MEMBERS: lambda row: f"operator:write | membership:=write {row.node}",
    ROOTS: lambda row: "operator:write",
    POLICIES: lambda row: "acl:write",
    **dict.fromkeys((*CONSENTS, IMPORTED_ACL), lambda row: "acl:write"),
    ROLES: lambda row: "acl:write",
    AUTH_METHODS: lambda row: "acl:write",
    BINDING_RULES: lambda row: "acl:write",
}
"""By table: the right to write a row of it."""

MOVES = re.compile(
    r'"\w*index":"?\d+"?|"Since":\d+|"nowUnixMs": ?"\d+"|"WatchedSeconds":[0-9.]+'
    r"|(?<=hostmaster.consul. )\d+",
    re.IGNORECASE,
)
"""Indexes, and what tells the time."""


def _or_service(name: str) -> str:
    return f" | service:write {name}" if name else ""


def _of_entry(kind: str, name: str) -> str:
    if kind == "default-intention":
        return f"intention:write {name}"
    return f"service:write {name}" if kind.startswith("service-") else "mesh:write"


@dataclass(frozen=True)
class Heard:
    """An answer."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def stable(self) -> str:
        """Without what moves by itself, and with any change. DNS tells records in any order."""
        text = self.body.decode("latin-1")
        if self.headers.get("Content-Type") == "application/dns-message":
            text = "\n".join(sorted(dns.message.from_wire(self.body).to_text().splitlines()))
        return f"{self.status} {MOVES.sub('', text)}"

    @property
    def is_refusal(self) -> bool:
        return self.status in (401, 403)


class Judge:
    """Whoever is not in `rules` has no rights at all."""

    def __init__(self, world: PopulatedRegistry, rules: Mapping[str, Rules] = TOKENS) -> None:
        self._world = world
        self._rules = rules
        self._known: dict[tuple[str, str], bool] = {}
        self._faults: dict[str, list[str]] = {}  # by whom

    @property
    def verdict(self) -> str:
        """ "": nothing is wrong. Else a line for each fault, with those that it was seen with."""
        return "\n".join(f"{fault}; with: {', '.join(who)}" for fault, who in self._faults.items())

    def _found(self, token: str, ask: Ask, fault: str) -> None:
        said = f"{ask.method} {ask.path} {str(ask.body or '')[:300]}".strip()
        self._faults.setdefault(f"{said}: {fault}", []).append(token)

    def may(self, token: str, right: str) -> bool:
        if right == OPEN or token not in self._rules:
            return right == OPEN
        key = token, right
        if key not in self._known:
            self._known[key] = self._world.may(self._rules[token], right)
        return self._known[key]

    def knows_nothing_of(self, colour: str, token: str) -> bool:
        rights = [right for word, right in self._world.words.items() if colour in word]
        return not any(self.may(token, right) for right in rights)

    def compare(self, token: str, ask: Ask, before: Heard, after: Heard) -> None:
        """Whether the answer is still what it was. What was refused may say that it is not there."""
        if before.is_refusal or before.stable == after.stable:
            return
        pairs = enumerate(zip(before.stable, after.stable, strict=False))
        at = next((at for at, (one, other) in pairs if one != other), 0)
        told, tells = (it.stable[max(0, at - 80) : at + 80] for it in (before, after))
        self._found(token, ask, f"{told!r} has become {tells!r}")

    def judge(self, token: str, ask: Ask, heard: Heard, before: State, after: State) -> None:
        """Whether the answer is the one that the token gets, and neither it nor the change is too much."""
        allowed = self.may(token, ask.needs)
        found = [*self._outcome(ask, heard, allowed), *self._told(token, ask, heard)]
        if after is not before:
            found += (
                self._changed(token, before, after) if allowed else ["was refused, but changed the state"]
            )
        for fault in found:
            self._found(token, ask, fault)

    def _outcome(self, ask: Ask, heard: Heard, allowed: bool) -> Iterator[str]:
        if not allowed and not heard.is_refusal and heard.status != 404:
            yield f"is answered with {heard.status} without {ask.needs}"
        if allowed and heard.is_refusal:
            yield f"is refused, but takes only {ask.needs or 'a token'}"
        elif allowed and ask.status not in (0, heard.status):
            yield f"is answered with {heard.status} {heard.body[:100]!r}, and not with {ask.status}"

    def _told(self, token: str, ask: Ask, heard: Heard) -> Iterator[str]:
        """Words of rows that the token may not read, but for those that it said itself."""
        if self.may(token, ask.whole):
            return
        text = f"{heard.headers} {heard.body.decode('latin-1')}"
        said = f"{unquote(ask.path)} {ask.body} {ask.says}"
        for word, right in self._world.words.items():
            if word in text and word not in said and not self.may(token, right):
                yield f"tells {word!r} without {right}"

    def _changed(self, token: str, before: State, after: State) -> Iterator[str]:
        """Rows that have changed, and are not the token's to write."""
        for table, owner in OWNERS.items():
            old, new = before[table], after[table]
            if old is new:
                continue
            rows = [dict(it.items()) for it in (old, new)]
            for key in rows[0].keys() | rows[1].keys():
                pair = [it[key] for it in rows if key in it]
                if len(pair) == 2 and pair[0] is pair[1]:
                    continue
                for row in pair:
                    if not self.may(token, owner(row)):
                        yield f"changes {table.layout.table} {key} without {owner(row)}"
