"""Tells whether an update of a token, a role or a policy may take a right away. In doubt it may."""

from collections.abc import Iterable, Iterator

from weft.answers import Json
from weft.api_client.client import ApiClient
from weft.kernel.errors import WeftError

_LINKS = ("Policies", "Roles", "ServiceIdentities")


def may_lose_rights(api: ApiClient, old: Json, new: Json, changed: Iterable[str]) -> bool:
    """`changed` are the fields that the update has set. One that sets what is there counts as a loss,
    because it may repeat an update that was not confirmed."""
    fields = [name for name in changed if name in ("Rules", *_LINKS)]
    if all(old.get(name) == new.get(name) for name in fields):
        return bool(fields)
    if any(link not in (new.get(name) or ()) for name in _LINKS for link in old.get(name) or ()):
        return True
    try:
        return _rules_narrow(list(_rule_texts(api, old)), list(_rule_texts(api, new)))
    except WeftError:
        return True


def _rule_texts(api: ApiClient, holder: Json) -> Iterator[str]:
    if "Rules" in holder:
        yield holder["Rules"]
    for kind, links in (("policy", holder.get("Policies")), ("role", holder.get("Roles"))):
        for link in links or ():
            yield from _rule_texts(api, api.get(f"/v1/acl/{kind}/{link['ID']}"))


def _rules_narrow(old_texts: list[str], new_texts: list[str]) -> bool:
    """Whether a rule is gone, or a new one denies, or gives less than a wider rule did."""
    from registry.acl.access import Grant
    from registry.acl.rules import Rule, parse_rules

    def rules_of(texts: list[str]) -> set[Rule]:
        parsed = list(map(parse_rules, texts))
        plain = (Rule(resource, "", True, grant) for rules in parsed for resource, grant in rules.plain)
        return {*plain, *(rule for rules in parsed for rule in rules.labelled)}

    def gives_less(rule: Rule, wider: Rule) -> bool:
        is_inside = wider.is_prefix and wider.resource == rule.resource and rule.label.startswith(wider.label)
        has_less = rule.grant not in (Grant.WRITE, wider.grant) and wider.grant is not Grant.DENY
        return is_inside and (has_less or wider.intentions not in (None, rule.intentions))

    old = rules_of(old_texts)
    new = rules_of(new_texts)
    return bool(old - new) or any(
        Grant.DENY in (rule.grant, rule.intentions) or any(gives_less(rule, wider) for wider in old)
        for rule in new - old
    )
