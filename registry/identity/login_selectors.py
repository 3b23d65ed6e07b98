"""The selectors of binding rules, and what they make of a claim that a JWT lacks. Sans-IO.

A test of a missing claim's value is neither true nor false, like a comparison with NULL in SQL. So no
negation makes it pass. `NAME in value` and `is empty` test for presence, and are always decided.
"""

from collections.abc import Callable, Mapping
from functools import lru_cache, reduce
from itertools import product
from typing import Any

from ..filter.expression import comparisons, compile_tree
from ..filter.fields import EMPTY, IN, TEXT_MAP, TEXTS, MapOf, Struct, struct
from ..filter.parse import Comparison, Junction, Negation, Tree, parse

CLAIMS = struct(value=TEXT_MAP, list=MapOf(TEXTS))
"""What a selector may read."""
_CLAIMS_AND_MISSING = Struct({**CLAIMS.fields, "missing": TEXTS})
SELECTORS_CACHED_MAX = 1024

_Results = set[tuple[bool, bool]]


@lru_cache(SELECTORS_CACHED_MAX)
def compile_selector(text: str) -> Callable[[Mapping[str, Any]], bool]:
    """Compiles a valid selector into a test of `value`, `list` and `missing`.

    `missing` lists the names, such as `list.groups`, whose claims the JWT lacks.
    """
    if not text.strip():
        return lambda _: True
    return compile_tree(_require_claims(parse(text), is_negated=False), _CLAIMS_AND_MISSING)


def _tested_name(comparison: Comparison) -> str:
    """Returns the name whose value the comparison tests, or "" for a test of presence."""
    is_of_value = len(comparison.selector) > 1 and comparison.operation != EMPTY
    return ".".join(comparison.selector) if is_of_value else ""


def _require_claims(tree: Tree, *, is_negated: bool) -> Tree:
    """Makes each test of a missing claim's value count against the whole selector."""
    if isinstance(tree, Negation):
        return Negation(_require_claims(tree.inner, is_negated=not is_negated))
    if isinstance(tree, Junction):
        parts = tuple(_require_claims(part, is_negated=is_negated) for part in tree.parts)
        return Junction(parts, tree.is_or)
    if not (name := _tested_name(tree)):
        return tree
    is_missing = Comparison(("missing",), IN, name)
    if is_negated:
        return Junction((is_missing, tree), is_or=True)
    return Junction((Negation(is_missing), tree), is_or=False)


def needed_claims(text: str) -> list[str]:
    """Returns the names without which the selector may fail, though it would pass if they were empty."""
    names = sorted(set(filter(None, map(_tested_name, comparisons(text)))))
    return [name for name in names if (True, False) in _results(parse(text), name, is_negated=False)]


def _results(tree: Tree, missing: str, *, is_negated: bool) -> _Results:
    """Returns the possible pairs of results: if the claim `missing` counts as empty, and if it is unknown."""
    if isinstance(tree, Negation):
        return _results(tree.inner, missing, is_negated=not is_negated)
    if isinstance(tree, Junction):
        join = any if tree.is_or != is_negated else all

        def combine(left: _Results, right: _Results) -> _Results:
            return {(join((a[0], b[0])), join((a[1], b[1]))) for a, b in product(left, right)}

        return reduce(combine, (_results(part, missing, is_negated=is_negated) for part in tree.parts))
    is_inverted = tree.is_negated != is_negated
    if _tested_name(tree) == missing:
        return {(is_inverted, False)}
    if ".".join(tree.selector) == missing:  # `is empty`
        return {(not is_inverted, not is_inverted)}
    if tree.selector == ("value",) and tree.operation == IN and f"value.{tree.value}" == missing:
        return {(is_inverted, is_inverted)}
    return {(True, True), (False, False)}
