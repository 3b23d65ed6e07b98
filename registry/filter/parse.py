"""From text to a tree: `not` binds tighter than `and`, `and` tighter than `or`.

expression := expression "or" expression | expression "and" expression | "not" expression
            | "(" expression ")" | match
match      := selector ("==" | "!=") value | selector "is" ["not"] "empty"
            | value ["not"] "in" selector | selector ["not"] ("contains" | "matches") value
"""

from dataclasses import dataclass
from typing import NoReturn

from .fields import EMPTY, EQUALS, IN, MATCHES
from .tokens import KEYWORDS, Token, syntax_error, tokenize

DEPTH_MAX = 32  # nested parentheses and negations; the parser recurses
TERMS_MAX = 128  # comparisons per expression; each runs for every row


@dataclass(frozen=True, slots=True)
class Comparison:
    """One comparison. `operation` is EQUALS, IN, EMPTY or MATCHES; `spelling` is how the user wrote it."""

    selector: tuple[str, ...]
    operation: str
    value: str = ""
    is_negated: bool = False
    spelling: str = ""


@dataclass(frozen=True, slots=True)
class Negation:
    inner: Tree


@dataclass(frozen=True, slots=True)
class Junction:
    parts: tuple[Tree, ...]
    is_or: bool


Tree = Comparison | Negation | Junction


def parse(expression: str) -> Tree:
    """Parses a filter expression into its syntax tree. Raises InvalidFilter."""
    parser = _Parser(expression)
    tree = parser.parse_or()
    parser.expect_end()
    return tree


class _Parser:
    def __init__(self, expression: str) -> None:
        self._text = expression
        self._tokens = list(tokenize(expression))
        self._at = 0
        self._depth = 0
        self._terms = 0

    @property
    def _current(self) -> Token:
        return self._tokens[self._at]

    def _advance(self) -> Token:
        token = self._current
        self._at += token.kind != "end"
        return token

    def _accept_word(self, *words: str) -> bool:
        found = self._current.is_word(*words)
        self._at += found
        return found

    def _fail(self, why: str) -> NoReturn:
        actual = repr(self._current.text[:50]) if self._current.kind != "end" else "the end"
        raise syntax_error(self._text, self._current.at, f"{why}, not {actual}")

    def expect_end(self) -> None:
        if self._current.kind != "end":
            self._fail('expected "and", "or" or the end')

    def parse_or(self) -> Tree:
        parts = [self._parse_and()]
        while self._accept_word("or"):
            parts.append(self._parse_and())
        return parts[0] if len(parts) == 1 else Junction(tuple(parts), True)

    def _parse_and(self) -> Tree:
        parts = [self._parse_not()]
        while self._accept_word("and"):
            parts.append(self._parse_not())
        return parts[0] if len(parts) == 1 else Junction(tuple(parts), False)

    def _parse_not(self) -> Tree:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            self._fail(f"expected no more than {DEPTH_MAX} levels")
        try:
            if self._accept_word("not"):
                return Negation(self._parse_not())
            if self._current.is_punctuation("("):
                return self._parse_group()
            return self._parse_comparison()
        finally:
            self._depth -= 1

    def _parse_group(self) -> Tree:
        self._advance()
        tree = self.parse_or()
        if not self._current.is_punctuation(")"):
            self._fail('expected ")"')
        self._advance()
        return tree

    def _parse_comparison(self) -> Comparison:
        self._terms += 1
        if self._terms > TERMS_MAX:
            self._fail(f"expected no more than {TERMS_MAX} comparisons")
        if self._is_value_first():
            value = self._parse_value()
            is_negated = self._accept_word("not")
            if not self._accept_word("in"):
                self._fail('expected "in"')
            return Comparison(self._parse_selector(), IN, value, is_negated, "not in" if is_negated else "in")
        return self._parse_operator(self._parse_selector())

    def _is_value_first(self) -> bool:
        if self._current.kind in ("string", "bare"):
            return True
        following = self._tokens[self._at + 1 : self._at + 3]
        words = [token.text for token in following if token.kind == "name"]
        return words[:1] == ["in"] or words == ["not", "in"]

    def _parse_operator(self, selector: tuple[str, ...]) -> Comparison:
        if self._current.kind == "operator":
            spelling = self._advance().text
            return Comparison(selector, EQUALS, self._parse_value(), spelling == "!=", spelling)
        if self._accept_word("is"):
            is_negated = self._accept_word("not")
            if not self._accept_word("empty"):
                self._fail('expected "empty"')
            return Comparison(selector, EMPTY, "", is_negated, "is not empty" if is_negated else "is empty")
        is_negated = self._accept_word("not")
        if not self._current.is_word("contains", "matches"):
            self._fail('expected "==", "!=", "is", "contains", "matches" or "in"')
        word = self._advance().text
        spelling = f"not {word}" if is_negated else word
        operation = IN if word == "contains" else MATCHES
        return Comparison(selector, operation, self._parse_value(), is_negated, spelling)

    def _parse_selector(self) -> tuple[str, ...]:
        steps = [self._parse_name()]
        while True:
            if self._current.is_punctuation("."):
                self._advance()
                steps.append(self._parse_name())
            elif self._current.is_punctuation("["):
                steps.append(self._parse_key())
            else:
                return tuple(steps)

    def _parse_name(self) -> str:
        if self._current.kind != "name" or self._current.text in KEYWORDS:
            self._fail("expected a selector")
        return self._advance().text

    def _parse_key(self) -> str:
        self._advance()
        if self._current.kind != "string":
            self._fail("expected a string")
        key = self._advance().text
        if not self._current.is_punctuation("]"):
            self._fail('expected "]"')
        self._advance()
        return key

    def _parse_value(self) -> str:
        if self._current.kind in ("string", "bare"):
            return self._advance().text
        if self._current.kind != "name" or self._current.text in KEYWORDS:
            self._fail("expected a value")
        return ".".join(self._parse_selector())  # a bare word may have dots
