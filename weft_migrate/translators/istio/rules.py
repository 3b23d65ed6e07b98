"""Translates one rule of an Istio AuthorizationPolicy into intention permissions for one caller.

Each condition evaluates to True, False, or None if Weft cannot tell. An allow rule applies only if all are
True. A deny rule applies unless one is False. So the permissions never allow more than the rule does.
"""

import re
from collections.abc import Collection, Iterable, Mapping
from itertools import product
from typing import NamedTuple

from weft.answers import Json

from ..budget import CHARS_PER_STEP
from ..plan import OUTPUT_STEPS, Level, compact
from ..source import Field
from .inventory import Inventory

Verdict = bool | None
_HEADER = re.compile(r"request\.headers\[([\w-]+)\]")
_CLAIM = re.compile(r"request\.auth\.claims\[(.+)\]")
_SOURCE_TESTS = ("principals", "namespaces", "serviceAccounts")


class Identity(NamedTuple):
    namespace: str
    account: str


NOBODY = Identity("", "")
"""The identity of a workload without an Istio proxy. It has no principal, so it matches no pattern."""


class Callee(NamedTuple):
    ports: frozenset[int]  # the ports of the callee's workloads
    issuers: Mapping[str, str]  # the issuer of each JWT provider, by provider name


class PolicyRule:
    def __init__(
        self, mesh: Inventory, rule: Field, action: str, callee: Callee, callers: Collection[Identity]
    ) -> None:
        """Parses `rule`. `callers` holds the identities of all callers in the input."""
        self._mesh = mesh
        self._rule = rule
        self._callee = callee
        self._callers = callers
        self.action = action
        self.origin = rule
        self.accounts: set[str] = set()
        """The service accounts that this rule names, and so may treat specially. `*` means all accounts."""
        self._headers: list[Json] = []
        self._claims: list[Json] = []
        conditions = [self._parse_condition(condition) for condition in rule["when"]]
        self._sources = (
            [source for clause in rule["from"] for source in self._source(clause)] if rule["from"] else None
        )
        self._requests = (
            [request for clause in rule["to"] for request in self._operation(clause)] if rule["to"] else [{}]
        )
        unsupported = [
            member for key, member in rule.pairs() if key.lower() not in ("from", "to", "when") and member
        ]
        if not self._applies([*conditions, *map(self._report_unsupported, unsupported)]):
            self._requests = []

    def permissions(self, caller: Collection[Identity | None]) -> list[Json]:
        """Returns the intention permissions that this rule yields for one calling service. `caller` holds
        that service's identities. None stands for any identity that is not in the input."""
        tokens: list[list[str]] = [[]] if self._sources is None else []
        self._spend(1 + len(self._sources or ()) * len(caller))
        for tests, principals in self._sources or ():
            results = (
                self._applies(self._matches_any(*test, identity) for test in tests) for identity in caller
            )
            if all(results) if self.action == "allow" else any(results):
                tokens.append(principals)
        self._spend(len(tokens) * len(self._requests) * OUTPUT_STEPS)
        permissions = []
        for principals, request in product(tokens, self._requests):
            http = request | {"Header": [*request.get("Header", ()), *self._headers]}
            self._mesh.plan.spend_on(http, self._rule)
            permission = {"Action": self.action, "HTTP": compact(http) or {"PathPrefix": "/"}}
            if not principals and not self._claims:
                permissions.append(permission)
            elif providers := self._jwt_providers(principals or ["*"]):
                permissions.append(permission | {"JWT": {"Providers": providers}})
        return permissions

    def _spend(self, steps: int) -> None:
        self._mesh.plan.spend(steps, self._rule)

    def _applies(self, verdicts: Iterable[Verdict]) -> bool:
        return all(verdicts) if self.action == "allow" else False not in verdicts

    def _report_unsupported(self, test: Field) -> Verdict:
        result = "omits this allow" if self.action == "allow" else "denies regardless"
        self._mesh.plan.note(Level.DROPPED, test, f"Weft cannot test this condition, so the plan {result}.")
        return None

    def _source(self, item: Field) -> list[tuple[list[tuple[str, bool, list[str]]], list[str]]]:
        """Parses one `from` item into [(identity conditions, JWT principals)], or [] if it never applies."""
        source = item["source"]
        tests = []
        for kind, is_negated in product(_SOURCE_TESTS, (False, True)):
            if patterns := source[f"not{kind}" if is_negated else kind]:
                tests.append((kind, is_negated, patterns.texts()))
                self.accounts.update(
                    pattern.rpartition("/")[2] for pattern in patterns.texts() if pattern != "*"
                )
                if self._matches_any(*tests[-1], None) is None:
                    self.accounts.add("*")
                    text = "It may cover services that the input lacks. They get less access; see --identity."
                    self._mesh.plan.note(Level.CHANGED, patterns, text)
        principals = source["requestPrincipals"].texts() if self.action == "allow" else []
        if not all(self._jwt_providers([principal]) for principal in principals):
            self._report_unsupported(source["requestPrincipals"])
        verdicts = list(map(self._report_unsupported, item.unread_fields()))
        return [(tests, principals)] if self._applies(verdicts) else []

    def _matches_any(
        self, kind: str, is_negated: bool, patterns: list[str], caller: Identity | None
    ) -> Verdict:
        self._spend(sum(2 + len(pattern) // CHARS_PER_STEP for pattern in patterns))
        verdicts = {self._matches_caller(kind, pattern, caller) for pattern in patterns}
        return not is_negated if True in verdicts else None if None in verdicts else is_negated

    def _matches_caller(self, kind: str, pattern: str, caller: Identity | None) -> Verdict:
        if caller == NOBODY or pattern == "*":
            return caller != NOBODY
        domain = self._mesh.options.trust_domain
        if kind == "serviceAccounts":
            if "/" not in pattern:
                return False if caller and caller.account != pattern else None
            pattern = f"{domain}/ns/{pattern.replace('/', '/sa/', 1)}"
        elif kind == "namespaces":
            return _matches_wildcard(pattern, caller.namespace) if caller else None
        own, _, path = pattern.partition("/ns/")
        is_ours = own in (domain, "cluster.local", "*")  # Istio reads cluster.local as its own domain
        if caller is None:
            namespace, _, account = path.partition("/sa/")
            return False if is_ours and Identity(namespace, account) in self._callers else None
        rest = f"{caller.namespace}/sa/{caller.account}"
        if path and _matches_wildcard(path, rest):
            return is_ours or None
        return _matches_wildcard(pattern, f"{domain}/ns/{rest}") or (
            False if path or pattern[:1] == "*" else None
        )

    def _operation(self, item: Field) -> list[Json]:
        operation = item["operation"]
        verdicts = list[Verdict]()
        methods = operation["methods"].texts()
        paths = operation["paths"].texts()
        if any("*" in method for method in methods):
            verdicts.append("*" in methods or self._report_unsupported(operation["methods"]))
            methods = []
        for key, is_negated in (("ports", False), ("notPorts", True)):
            if ports := {port.integer() for port in operation[key]}:
                self._spend(len(self._callee.ports))
                results = {(port in ports) != is_negated for port in self._callee.ports}
                verdict = results.pop() if len(results) == 1 else self._report_unsupported(operation[key])
                verdicts.append(verdict)
        hosts = [
            {"Name": "host", "Regex": "(?i)" + _to_regex(operation[key].texts()), "Invert": key == "notHosts"}
            for key in ("hosts", "notHosts")
            if operation[key]
        ]
        verdicts += map(self._report_unsupported, item.unread_fields())
        requests = [{**_path_match(path), "Methods": methods, "Header": hosts} for path in paths or ["*"]]
        return requests if self._applies(verdicts) else []

    def _parse_condition(self, condition: Field) -> Verdict:
        key = condition["key"].text()
        values = condition["values"].texts()
        if any(condition.unread_fields()) or not values:
            return self._report_unsupported(condition)
        if header := _HEADER.fullmatch(key):
            test: Json = {"Present": True} if "*" in values else {"Regex": _to_regex(values)}
            self._headers.append({"Name": header[1], **test})
            return True
        claim = _CLAIM.fullmatch(key)
        if (
            claim
            and self.action == "allow"
            and self._callee.issuers
            and not values[1:]
            and "*" not in values[0]
        ):
            self._claims.append({"Path": claim[1].split("]["), "Value": values[0]})
            return True
        return self._report_unsupported(condition)

    def _jwt_providers(self, principals: list[str]) -> list[Json]:
        """Translates Istio request principals, `<issuer>/<subject>`, into an intention's JWT providers."""
        self._spend(len(principals) * len(self._callee.issuers) * (OUTPUT_STEPS + len(self._claims)))
        providers = []
        for principal, (name, issuer) in product(principals, self._callee.issuers.items()):
            subject = principal.removeprefix(f"{issuer}/")
            if subject == "*":
                providers.append({"Name": name, "VerifyClaims": self._claims})
            elif subject != principal and "*" not in subject:
                claims = [*self._claims, {"Path": ["sub"], "Value": subject}]
                providers.append({"Name": name, "VerifyClaims": claims})
        return providers


def _matches_wildcard(pattern: str, text: str) -> bool:
    if pattern.startswith("*"):
        return text.endswith(pattern[1:])
    return text.startswith(pattern[:-1]) if pattern.endswith("*") else text == pattern


def _to_regex(values: Iterable[str]) -> str:
    """Returns a regex that matches any of `values`. A leading `*`, or else a trailing one, is a wildcard."""

    def to_regex(value: str) -> str:
        if value.startswith("*"):
            return ".*" + re.escape(value[1:])
        return re.escape(value[:-1]) + ".*" if value.endswith("*") else re.escape(value)

    return "|".join(map(to_regex, values)) or "^$"


def _path_match(value: str) -> Json:
    if value == "*":
        return {}
    if "{*" in value:
        return {"PathRegex": re.escape(value).replace(r"\{\*\*\}", ".*").replace(r"\{\*\}", "[^/]+")}
    if not value.startswith("/"):
        return {"PathRegex": _to_regex([value])}
    return {"PathPrefix": value[:-1]} if value.endswith("*") else {"PathExact": value}
