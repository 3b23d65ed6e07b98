"""Which requests the HTTP match of a route or an intention accepts, and whether one match covers another.

Sidecars test requests with `text_test`, and the servers' warnings and plans reason with the same function.
"""

from collections.abc import Callable, Sequence
from enum import Enum
from typing import Protocol

from ..formats.regex import compile_pattern

Test = Callable[[str], bool]


class TextKind(Enum):
    PRESENT = "present"
    EXACT = "exact"
    PREFIX = "prefix"
    SUFFIX = "suffix"
    CONTAINS = "contains"
    REGEX = "regex"  # RE2; must match the whole text


class Conditions(Protocol):
    """The HTTP conditions of a config entry, or the `HttpMatch` that is compiled from them."""

    @property
    def path_exact(self) -> str: ...
    @property
    def path_prefix(self) -> str: ...
    @property
    def path_regex(self) -> str: ...
    @property
    def case_insensitive(self) -> bool: ...
    @property
    def methods(self) -> Sequence[str]: ...
    @property
    def headers(self) -> Sequence[object]: ...
    @property
    def query(self) -> Sequence[object]: ...


def text_test(kind: TextKind, text: str, ignore_case: bool) -> Test:
    if kind is TextKind.REGEX:
        return compile_pattern(f"(?i){text}" if ignore_case else text).matches_fully
    if ignore_case:
        plain = text_test(kind, text.lower(), ignore_case=False)
        return lambda value: plain(value.lower())
    if kind is TextKind.PREFIX:
        return lambda value: value.startswith(text)
    if kind is TextKind.EXACT:
        return lambda value: value == text
    if kind is TextKind.SUFFIX:
        return lambda value: value.endswith(text)
    return (lambda value: text in value) if kind is TextKind.CONTAINS else lambda value: True


def path_of(match: Conditions) -> str:
    return match.path_exact or match.path_prefix or match.path_regex


def matches_path(match: Conditions, path: str) -> bool:
    """Whether `path`, which is normalised and has no escapes, meets the path condition of `match`."""
    kind = TextKind.REGEX if match.path_regex else TextKind.EXACT if match.path_exact else TextKind.PREFIX
    return text_test(kind, path_of(match), match.case_insensitive)(path)


def covers(wide: Conditions, narrow: Conditions) -> bool:
    """Whether `wide` surely accepts every request that `narrow` does. False may also mean "unknown"."""
    return (
        (not wide.methods or (bool(narrow.methods) and set(narrow.methods) <= set(wide.methods)))
        and all(header in narrow.headers for header in wide.headers)
        and all(parameter in narrow.query for parameter in wide.query)
        and covers_path(wide, narrow)
    )


def covers_path(wide: Conditions, narrow: Conditions) -> bool:
    """Like `covers`, but only for the path conditions."""
    if wide.path_regex:
        if wide.path_regex in (narrow.path_regex, ".*", "/.*"):
            return True
    elif not wide.path_exact and wide.path_prefix in ("", "/"):
        return True
    if narrow.case_insensitive and not wide.case_insensitive:
        return False
    path = narrow.path_exact or (wide.path_prefix and narrow.path_prefix)
    return bool(path) and matches_path(wide, path)
