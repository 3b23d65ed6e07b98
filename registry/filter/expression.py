"""Compiles a filter expression into a predicate on rows with known fields."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache, reduce
from types import NoneType
from typing import Any, cast

from weft.formats.regex import InvalidPattern, compile_pattern

from .errors import InvalidFilter
from .fields import EMPTY, EQUALS, IN, MATCHES, Field, Flag, ListOf, MapOf, Number, Struct, Text
from .parse import Comparison, Junction, Negation, Tree, parse

Row = Mapping[str, Any]
"""Any answer of the API, as a dict."""
_Test = Callable[[Any], bool]
_NO_CONTAINERS = (NoneType, int, float)


@dataclass(frozen=True, slots=True)
class Filter:
    """A predicate on rows. It depends only on the text and the fields, so it can be cached."""

    text: str
    test: _Test
    names: frozenset[str] = frozenset()  # the steps of all its selectors; it reads no field of another name

    def __call__(self, row: Row) -> bool:
        return self.test(row)


@lru_cache(1024)
def compile_filter(text: str, fields: Struct) -> Filter:
    """Compiles an expression. A blank expression matches every row. Raises InvalidFilter."""
    if not text.strip():
        return Filter(text, lambda row: True)
    selectors = (_resolve_alias(comparison, fields).selector for comparison in comparisons(text))
    return Filter(text, compile_tree(parse(text), fields), frozenset().union(*selectors))


def comparisons(text: str) -> Iterator[Comparison]:
    """Yields each comparison of an expression. Raises InvalidFilter."""
    trees = [parse(text)] if text.strip() else []
    while trees:
        tree = trees.pop()
        if isinstance(tree, Negation):
            trees.append(tree.inner)
        elif isinstance(tree, Junction):
            trees += tree.parts
        else:
            yield tree


def compile_tree(tree: Tree, fields: Struct) -> _Test:
    """Compiles a parsed expression. Raises InvalidFilter."""
    if isinstance(tree, Negation):
        inner = compile_tree(tree.inner, fields)
        return lambda row: not inner(row)
    if isinstance(tree, Junction):
        tests = tuple(compile_tree(part, fields) for part in tree.parts)
        return _any_of(tests) if tree.is_or else _all_of(tests)
    return _compile_selector(_resolve_alias(tree, fields), fields, 0)


def _any_of(tests: tuple[_Test, ...]) -> _Test:
    """Returns a test that passes if any of `tests` does. Chained calls cost less per row than a generator."""
    return reduce(lambda first, second: lambda row: first(row) or second(row), tests)


def _all_of(tests: tuple[_Test, ...]) -> _Test:
    return reduce(lambda first, second: lambda row: first(row) and second(row), tests)


def _resolve_alias(match: Comparison, fields: Struct) -> Comparison:
    selector = fields.aliases.get(match.selector)
    return replace(match, selector=selector) if selector else match


def _compile_selector(match: Comparison, field: Field, depth: int) -> _Test:
    """Builds the test for a value of `field`, following the selector from position `depth`."""
    if isinstance(field, ListOf) and (depth < len(match.selector) or match.operation != EMPTY):
        item = _compile_selector(match, field.item, depth)
        return lambda value: any(map(item, value or ()))
    if depth == len(match.selector):
        return _compile_leaf(match, field)
    step = match.selector[depth]
    if isinstance(field, Struct):
        if step not in field.fields:
            raise InvalidFilter(f"Selector {'.'.join(match.selector)[:200]!r} is not valid")
        inner = _compile_selector(match, field.fields[step], depth + 1)
        zero = field.fields[step].zero
        # A part that is stored as it was sent, such as `Proxy.MeshGateway`, may hold any JSON.
        return lambda value: inner(
            got if isinstance(value, dict) and (got := value.get(step)) is not None else zero
        )
    if isinstance(field, MapOf):
        inner = _compile_selector(match, field.item, depth + 1)
        missing = _result_if_missing(match)
        return lambda value: inner(value[step]) if value and step in value else missing
    raise InvalidFilter(f"Selector {'.'.join(match.selector)[:200]!r} is not valid")


def _result_if_missing(match: Comparison) -> bool:
    """For a missing map key, `is empty` is true and other operators are false. Negation inverts this."""
    return match.is_negated if match.operation != EMPTY else not match.is_negated


def _compile_leaf(match: Comparison, field: Field) -> _Test:
    if match.operation not in field.operations:
        raise InvalidFilter(
            f"Invalid match operator {match.spelling!r} for selector {'.'.join(match.selector)!r}"
        )
    test = _compile_operator(match, field)
    return (lambda value: not test(value)) if match.is_negated else test


def _compile_operator(match: Comparison, field: Field) -> _Test:
    if match.operation == EMPTY:
        return lambda value: not value
    if match.operation == MATCHES:
        matches = _compile_regex(match.value)
        return lambda value: isinstance(value, str) and matches(value)
    if match.operation == IN:
        return lambda value: not isinstance(value, _NO_CONTAINERS) and match.value in value
    assert match.operation == EQUALS
    wanted = _coerce_value(match, cast(Text | Number | Flag, field))
    return lambda value: bool(value == wanted)


def _compile_regex(text: str) -> _Test:
    try:
        return compile_pattern(text).matches_anywhere
    except InvalidPattern as error:
        raise InvalidFilter(f"Failed to compile regular expression: {error}") from None


_FLAGS = {"true": True, "false": False, "1": True, "0": False, "t": True, "f": False}


def _coerce_value(match: Comparison, field: Text | Number | Flag) -> str | int | float | bool:
    text = match.value
    if isinstance(field, Text):
        return text
    if isinstance(field, Flag) and text.lower() in _FLAGS:
        return _FLAGS[text.lower()]
    if isinstance(field, Number) and len(text) < 40:
        for kind in (int, float):
            try:
                return kind(text)
            except ValueError:
                continue
    what = "boolean" if isinstance(field, Flag) else "number"
    raise InvalidFilter(f"{'.'.join(match.selector)} is a {what}: {text[:50]!r} is none")
