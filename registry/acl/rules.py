"""The rule language: HCL or JSON text to rules.

key_prefix "app/" { policy = "write" }
service "web" { policy = "read" intentions = "write" }
operator = "read"

Keys are case-insensitive. If a key repeats, all its values count (`normalize_rules`).
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from weft.formats.hcl import InvalidText, Repeated, Value, loads, merge_repeated

from ..errors import InvalidCommand
from .access import LABELLED, PLAIN, Grant

RULES_BYTES_MAX = 64 * 1024  # per policy; about a thousand rules
RULES_MAX = 2048
LABEL_CHARS_MAX = 512  # the longest key that makes a sensible prefix

_PREFIX = "_prefix"
_ENTERPRISE = ("namespace", "namespace_prefix", "partition", "partition_prefix")
_DENY = "deny"
_WORDS = {"read": Grant.READ, "list": Grant.LIST, "write": Grant.WRITE, _DENY: Grant.DENY}


class InvalidRules(InvalidCommand):
    """Expected. The text of a policy cannot be read; the message says which rule and how to fix it."""


class Rule(NamedTuple):
    resource: str
    label: str
    is_prefix: bool
    grant: Grant | None  # None: the rule is about intentions alone
    intentions: Grant | None = None  # only for services; None derives it from `grant`


@dataclass(frozen=True, slots=True)
class Rules:
    labelled: tuple[Rule, ...] = ()
    plain: tuple[tuple[str, Grant], ...] = ()


def normalize_rules(text: str) -> str:
    """Returns the text to store for a new policy. The text stays unchanged if `parse_rules` reads it as
    Consul does. Otherwise it becomes normalised JSON. Raises InvalidRules."""
    try:
        document = _lowercase(_load(text, _merge_repeated, as_stored=False), 0)
    except ValueError as error:
        raise InvalidRules(f"Rules: {error}") from None
    with suppress(InvalidRules):
        if _load(text, _reject_repeated_key) == document:
            return text
    return json.dumps(document)


def to_policy_texts(rules: Rules) -> list[str]:
    """Writes the rules as JSON policies, as many as the size limit needs."""
    document: dict[str, Any] = {resource: grant.name.lower() for resource, grant in rules.plain}
    for rule in rules.labelled:
        grants = {"policy": rule.grant, "intentions": rule.intentions}
        labels = document.setdefault(rule.resource + _PREFIX * rule.is_prefix, {})
        labels[rule.label] = {key: grant.name.lower() for key, grant in grants.items() if grant}
    text = json.dumps(document)
    half = len(rules.labelled) // 2
    if len(text) <= RULES_BYTES_MAX and len(rules.labelled) <= RULES_MAX:
        return [text]
    first_half = to_policy_texts(Rules(rules.labelled[:half], rules.plain))
    return first_half + to_policy_texts(Rules(rules.labelled[half:]))


def _reject_repeated_key(key: str, _values: Sequence[Value]) -> Value:
    raise ValueError(key)


def _lowercase(value: Value, depth: int) -> Value:
    """Lowercases keys and string values, but not the rules' labels (keys at depth 1). Raises ValueError."""
    if isinstance(value, list):
        return [_lowercase(item, depth) for item in value]
    if not isinstance(value, dict):
        return value.lower() if isinstance(value, str) else value
    by_key: dict[str, list[Value]] = {}
    for key, inner in value.items():
        by_key.setdefault(key if depth == 1 else key.lower(), []).append(_lowercase(inner, depth + 1))
    return {key: _merge_repeated(key, values) if values[1:] else values[0] for key, values in by_key.items()}


def parse_rules(text: str) -> Rules:
    """Parses a stored policy. Raises InvalidRules.

    If a JSON key repeats, only its last value can grant access, but any of its values can deny. Older
    versions read only the last value, and an upgrade must not add permissions to a policy that they stored.
    """
    repeats = False

    def keep_last(_key: str, values: Sequence[Value]) -> Value:
        nonlocal repeats
        repeats = True
        return values[-1]

    rules = _parse_document(_load(text, keep_last))
    if not repeats:
        return rules
    denials = _parse_deny_rules(_load(text, _merge_leniently))
    return Rules(rules.labelled + denials.labelled, rules.plain + denials.plain)


def _load(text: str, repeated: Repeated, *, as_stored: bool = True) -> dict[str, Value]:
    """Decodes a policy's HCL or JSON text into a dict. Raises InvalidRules.

    `repeated` merges the values of a key that occurs more than once.
    """
    try:
        return loads(text, "Rules", bytes_max=RULES_BYTES_MAX, repeated=repeated, as_stored=as_stored)
    except InvalidText as error:
        raise InvalidRules(str(error)) from None


def _merge_repeated(key: str, values: Sequence[Value]) -> Value:
    """Merges the values of a repeated key. All blocks are kept. Among scalars, "deny" wins, or else the last
    value. Raises ValueError."""
    return _DENY if _DENY in values else merge_repeated(key, values)


def _merge_leniently(key: str, values: Sequence[Value]) -> Value:
    """Like `_merge_repeated`, but accepts a mix of blocks and scalars in unvalidated text."""
    blocks = [value for value in values if isinstance(value, dict | list)]
    return merge_repeated(key, blocks) if blocks else _merge_repeated(key, values)


def _parse_document(document: dict[str, Value]) -> Rules:
    """Converts a decoded policy into ACL rules. Raises InvalidRules for a bad rule, or too many rules."""
    labelled: list[Rule] = []
    plain: list[tuple[str, Grant]] = []
    for key, value in document.items():
        if key in PLAIN:
            plain.append((key, _parse_grant(key, value)))
        else:
            labelled += _parse_labelled_rules(key, value)
    if len(labelled) > RULES_MAX:
        raise InvalidRules(f"Rules: over {RULES_MAX} rules; make several policies of them")
    return Rules(tuple(labelled), tuple(plain))


def _parse_deny_rules(document: dict[str, Value]) -> Rules:
    labelled: list[Rule] = []
    for key, value in document.items():
        resource = key.removesuffix(_PREFIX)
        if resource not in LABELLED:
            continue
        groups = [group for group in _as_list(value) if isinstance(group, dict)]
        for label, body in ((label, body) for group in groups for label, body in group.items()):
            blocks = [block for block in _as_list(body) if isinstance(block, dict)]
            if any(block.get("policy") == _DENY for block in blocks):
                labelled.append(Rule(resource, label, key != resource, Grant.DENY))
            elif resource == "service" and any(block.get("intentions") == _DENY for block in blocks):
                labelled.append(Rule(resource, label, key != resource, None, Grant.DENY))
    plain = tuple((key, Grant.DENY) for key, value in document.items() if key in PLAIN and value == _DENY)
    return Rules(tuple(labelled), plain)


def _parse_labelled_rules(key: str, value: Value) -> Iterator[Rule]:
    resource = key.removesuffix(_PREFIX)
    if key in _ENTERPRISE:
        raise InvalidRules(f"Rules: {key!r}: there are no namespaces and partitions here; remove the rule")
    if resource not in LABELLED:
        resources = ", ".join(sorted((*PLAIN, *LABELLED, *(name + _PREFIX for name in LABELLED))))
        raise InvalidRules(f"Rules: {key[:40]!r} is not a valid resource; use one of {resources}")
    for group in _as_list(value):
        if not isinstance(group, dict):
            raise InvalidRules(f'Rules: write {key} "<name>" {{ policy = "read" }}')
        for label, bodies in group.items():
            if len(label) > LABEL_CHARS_MAX:
                raise InvalidRules(f"Rules: a name of {key!r} is over {LABEL_CHARS_MAX} characters")
            for body in _as_list(bodies):
                yield _parse_rule(key, resource, label, body)


def _parse_rule(key: str, resource: str, label: str, body: Value) -> Rule:
    where = f'{key} "{label[:60]}"'
    if not isinstance(body, dict):
        raise InvalidRules(f'Rules: {where}: write {{ policy = "read" }}')
    unknown = body.keys() - {"policy", "intentions"}
    if unknown or ("intentions" in body and resource != "service"):
        name = min(unknown or {"intentions"})[:40]
        hint = "; write `intentions`" if name == "intention" else ""
        raise InvalidRules(f"Rules: {where}: {name!r} is an unknown field{hint}")
    grant = _parse_grant(where, body.get("policy"), lists=resource == "key")
    intentions = _parse_grant(f"{where}: intentions", body["intentions"]) if "intentions" in body else None
    return Rule(resource, label, key != resource, grant, intentions)


def _parse_grant(where: str, value: Value, *, lists: bool = False) -> Grant:
    grant = _WORDS.get(value) if isinstance(value, str) else None
    if grant is None or (grant is Grant.LIST and not lists):
        words = 'one of "read", "list", "write", "deny"' if lists else '"read", "write" or "deny"'
        raise InvalidRules(f"Rules: {where}: the policy must be {words}, not {str(value)[:40]!r}")
    return grant


def _as_list(value: Value) -> list[Value]:
    """Wraps a single value in a list. The HCL parser returns a list only for repeated blocks."""
    return value if isinstance(value, list) else [value]
