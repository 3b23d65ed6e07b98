"""The rights of an imported token, as an agent reads them, against both sets of rules."""

from itertools import product
from random import Random

from registry.acl.access import PLAIN, Access, Grant
from registry.acl.authorizer import Authorizer
from registry.acl.rules import Rule, Rules, parse_rules, to_policy_texts

LABELS = "", "a", "ab", "abc", "b"
GRANTS = Grant.READ, Grant.WRITE, Grant.DENY


def drawn(random):
    pick, kinds = random.choice, (True, False)
    keys = [Rule("key", pick(LABELS), pick(kinds), pick(list(Grant))) for _ in range(random.randrange(5))]
    services = [Rule("service", pick(LABELS), pick(kinds), pick(GRANTS), pick((None, *GRANTS))) for _ in keys]
    plain = tuple((pick(PLAIN), pick(GRANTS)) for _ in keys)
    return Authorizer([Rules((*keys, *services), plain)], default_allow=False)


def answers(may):
    for label, access in product((*LABELS, "abd", "c", "*"), Access):
        yield from (may.allows(it, label, access) for it in ("key", "service", "node", *PLAIN))
        yield may.allows_all("key", access, label)
        yield may.allows_intention(label, Access.WRITE if label == "*" else access)


def test_intersection_allows_only_access_granted_by_both_rule_sets():
    for seed in range(300):
        random = Random(seed)
        one, other = drawn(random), drawn(random)
        both = Authorizer(
            map(parse_rules, to_policy_texts(one.intersection(other))), default_allow=bool(seed % 2)
        )
        assert list(answers(both)) == list(map(min, answers(one), answers(other), strict=False)), seed


def test_large_rule_set_round_trips_through_multiple_policies():
    rules = tuple(Rule("key", f"é{it}", False, Grant.READ) for it in range(5000))
    assert tuple(it for text in to_policy_texts(Rules(rules)) for it in parse_rules(text).labelled) == rules
