"""Parses HCL or JSON: ACL rules, config entries, service definitions. Sans-IO.

The dialect is HCL 1, which Consul reads: nothing is evaluated (`${...}` is text), commas between
attributes are allowed, and blocks may stand inside of lists. (HCL 2, which the libraries on PyPI parse,
has expressions, and refuses the files that Consul's users have.)

    key "value"...  { body }     a block; `key { body }` and `key = { body }` say the same

Documents become plain values of JSON. A block with labels nests, a block that is repeated is a list:

    service "web" { policy = "write" }      {"service": {"web": {"policy": "write"}}}
    check { id = "a" } check { id = "b" }   {"check": [{"id": "a"}, {"id": "b"}]}

JSON may repeat a key too: `{"check": {"id": "a"}, "check": {"id": "b"}}` is the second of these.
"""

import json
import re
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple, NoReturn

from ..kernel.errors import UsageError
from ..kernel.text import BOM, YAML_ADVICE, YAML_SUFFIXES, describe_json_error, normalize_newlines

TEXT_BYTES_MAX = 512 * 1024  # ten times the largest sensible document
DEPTH_MAX = 32  # the parser recurses, and no real configuration nests deeper
NUMBER_CHARS_MAX = 64  # no port, weight or count is longer; int() is quadratic

Value = None | bool | int | float | str | list["Value"] | dict[str, "Value"]


class InvalidText(UsageError):
    """Expected. The text is neither HCL nor JSON. The message gives the position."""


Repeated = Callable[[str, Sequence[Value]], Value]
"""Merges the values of a repeated key. May raise ValueError."""


def merge_repeated(key: str, values: Sequence[Value]) -> Value:
    """Merges like HCL 1: blocks and lists are joined, and the last plain value wins. Raises ValueError."""
    blocks = [isinstance(value, dict | list) for value in values]
    if not any(blocks):
        return values[-1]
    if not all(blocks):
        raise ValueError(f"{key[:40]!r} is given twice, as a block and as a plain value")
    merged: list[Value] = []
    for value in values:
        if isinstance(value, list):
            merged.extend(value)
        else:
            merged.append(value)
    return merged


def loads(
    text: str,
    what: str = "the text",
    *,
    bytes_max: int = TEXT_BYTES_MAX,
    repeated: Repeated = merge_repeated,
    as_stored: bool = False,
) -> dict[str, Value]:
    """Parses a document as JSON if it begins with a brace, else as HCL. An empty document gives {}.

    `repeated` merges the values of a repeated key. `as_stored` parses like Weft 0.1.0, because text in the
    Raft log must keep its meaning. HCL may then not repeat an attribute, and `\\xNN` is a character.

    Raises InvalidText, which names `what` and, if possible, the line.
    """
    if len(text.encode(errors="replace")) > bytes_max:
        raise InvalidText(f"{what} is over {bytes_max} bytes")
    text = (text if as_stored else normalize_newlines(text)).removeprefix(BOM)
    if not text.lstrip().startswith("{") and not _JSON_BEGIN.match(text):
        try:
            return _Parser(text, what, None if as_stored else repeated).parse_document()
        except InvalidText:
            if what.lower().endswith(YAML_SUFFIXES):
                raise InvalidText(f"{what} {YAML_ADVICE}") from None
            raise
    if _max_depth(text if as_stored else _JSON_STRING.sub("", text)) > DEPTH_MAX:
        raise InvalidText(f"{what} nests deeper than {DEPTH_MAX}")

    def read(pairs: list[tuple[str, Value]]) -> dict[str, Value]:
        members = dict(pairs)
        return members if len(members) == len(pairs) else _merge_pairs(pairs, repeated)

    try:
        value: Value = json.loads(
            text, parse_constant=_reject_constant, parse_int=_parse_int, object_pairs_hook=read
        )
    except json.JSONDecodeError as error:
        raise InvalidText(f"{what} {describe_json_error(error)}") from None
    except ValueError as error:
        raise InvalidText(f"{what} is not valid JSON: {error}") from None
    if not isinstance(value, dict):
        raise InvalidText(f"{what} is a JSON list; write one JSON object, in braces")
    return value


def _merge_pairs(pairs: list[tuple[str, Value]], repeated: Repeated) -> dict[str, Value]:
    values: dict[str, list[Value]] = {}
    for key, value in pairs:
        values.setdefault(key, []).append(value)
    return {key: repeated(key, group) if len(group) > 1 else group[0] for key, group in values.items()}


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a valid JSON number")


def _parse_int(digits: str) -> int:
    if len(digits) > NUMBER_CHARS_MAX:
        raise ValueError("a number is too long")
    return int(digits)


def _max_depth(text: str) -> int:
    """An upper bound of the nesting, brackets in strings included."""
    depth = 0
    deepest = 0
    for match in re.finditer(r"[\[{\]}]", text):
        depth += 1 if match[0] in "[{" else -1
        deepest = max(deepest, depth)
    return deepest


class _Token(NamedTuple):
    kind: str  # "word", "string", "heredoc", "number", a punctuation mark, or "end"
    text: str
    at: int


_BLANK = r"[\ \t\r\n]+|\#[^\n]*|//[^\n]*|/\*.*?\*/"
_JSON_BEGIN = re.compile(rf"(?>{_BLANK})*+[{{\[]", re.DOTALL)
_JSON_STRING = re.compile(r'"(?:[^"\\]|\\.)*+"?')
# Matches an interpolation, ${...}. Its content is literal text, and may contain quotes.
_INTERPOLATION = r"\$\{(?:[^{}]|\{(?:[^{}]|\{[^{}]*+\})*+\})*+\}"
_FLAT_INTERPOLATION = r"\$\{[^}\n]*\}"


def _token_pattern(gap: str, letter: str) -> re.Pattern[str]:
    return re.compile(
        rf"""(?P<blank>{_BLANK})
          | (?P<string>"(?:[^"\\\n$]|\\.|\$(?!\{{)|{gap})*+")
          | (?P<heredoc><<(?P<indented>-?)(?P<mark>\w+)\r?\n
                (?P<body>.*?)^(?P<margin>[\ \t]*)(?P=mark)[\ \t]*$)
          | (?P<number>[-+]?(?:0[xX][0-9a-fA-F]+|(?:[0-9]++\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?)(?![\w.]))
          | (?P<word>{letter}[\w.\-]*)
          | (?P<mark_>[={{}}\[\],:])""",
        re.VERBOSE | re.DOTALL | re.MULTILINE,
    )


_TOKEN = _token_pattern(_INTERPOLATION, r"[^\W\d]")
_STORED_TOKEN = _token_pattern(_FLAT_INTERPOLATION, "[A-Za-z_]")
_OCTAL = re.compile(r"[-+]?0[0-7]+")
_WORDS: dict[str, Value] = {"true": True, "false": False, "null": None}
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|x[0-9a-fA-F]{2}|[0-7]{3}|.)", re.DOTALL)
_PIECE = re.compile(
    rf"(?P<gap>{_INTERPOLATION})|(?P<bytes>(?:\\x[0-9a-fA-F]{{2}}|\\[0-3][0-7]{{2}})+)|{_ESCAPE.pattern}",
    re.S,
)
_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "a": "\a", "b": "\b", "f": "\f", "v": "\v", '"': '"', "\\": "\\"}


def tokenize(text: str) -> Iterator[tuple[str, int]]:
    """Yields each token of a valid document, HCL or JSON, with its offset."""
    return ((match[0], match.start()) for match in _TOKEN.finditer(text) if match["blank"] is None)


class _Parser:
    """A recursive-descent parser of HCL. `repeated=None` selects the `as_stored` mode of `loads`."""

    def __init__(self, text: str, what: str, repeated: Repeated | None) -> None:
        self._repeated = repeated
        self._text = text
        self._what = what
        self._tokens = self._scan()
        self._depth = 0
        # The `id()` of each dict made for labels, and of each list made for repeated blocks. The document
        # keeps those objects alive, so no id is reused.
        self._labelled: set[int] = set()
        self._queues: set[int] = set()
        self._current = next(self._tokens)

    def parse_document(self) -> dict[str, Value]:
        return self._parse_body("end")

    # Tokens

    def _scan(self) -> Iterator[_Token]:
        at = 0
        while at < len(self._text):
            match = (_TOKEN if self._repeated else _STORED_TOKEN).match(self._text, at)
            if match is None:
                self._fail(at, f"{self._text[at : at + 20].splitlines()[0]!r} is not expected here")
            kind = match.lastgroup or ""
            if match["heredoc"] is not None:
                margin = match["margin"] if match["indented"] else ""
                yield _Token("heredoc", _dedent_heredoc(match["body"], margin), at)
            elif match["mark_"] is not None:
                yield _Token(match[0], match[0], at)
            elif match["blank"] is None:
                yield _Token(kind, match[0], at)
            at = match.end()
        yield _Token("end", "", at)

    def _fail(self, at: int, why: str) -> NoReturn:
        line = self._text.count("\n", 0, at) + 1
        column = at - self._text.rfind("\n", 0, at)
        raise InvalidText(f"{self._what} is not valid HCL: line {line}, column {column}: {why}")

    def _advance(self) -> _Token:
        taken = self._current
        if taken.kind != "end":
            self._current = next(self._tokens)
        return taken

    def _expect(self, *kinds: str) -> _Token:
        if self._current.kind not in kinds:
            actual = "the end" if self._current.kind == "end" else repr(self._current.text[:20])
            self._fail(self._current.at, f"expected {' or '.join(kinds)}, found {actual}")
        return self._advance()

    # Values

    def _parse_body(self, end: str) -> dict[str, Value]:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            self._fail(self._current.at, f"nests deeper than {DEPTH_MAX}")
        body: dict[str, Value] = {}
        while self._current.kind != end:
            self._parse_item(body)
            if self._current.kind == ",":
                self._advance()
        self._advance()
        self._depth -= 1
        return body

    def _parse_item(self, body: dict[str, Value]) -> None:
        first = self._expect("word", "string")
        path = [self._parse_key(first)]
        while self._current.kind in ("string", "word"):
            path.append(self._parse_key(self._advance()))
        if self._current.kind == "{":
            self._advance()
            value: Value = self._parse_body("}")
        else:
            self._expect("=", ":")
            value = self._parse_value()
        self._store_value(body, path, value, first.at)

    def _parse_key(self, token: _Token) -> str:
        return self._unquote(token) if token.kind == "string" else token.text

    def _store_value(self, body: dict[str, Value], path: list[str], value: Value, at: int) -> None:
        """Stores a value under its key and labels. Labels share one object; repeated blocks form a list."""
        for label in path[:-1]:
            inner = body.setdefault(label, {})
            if not isinstance(inner, dict) or (inner and id(inner) not in self._labelled):
                self._fail(at, f"{label[:40]!r} is given twice, with and without a label")
            self._labelled.add(id(inner))
            body = inner
        key = path[-1]
        old = body.get(key)
        if key not in body:
            body[key] = value
        elif isinstance(old, list) and id(old) in self._queues and isinstance(value, dict):
            old.append(value)
        elif isinstance(old, dict) and isinstance(value, dict) and id(old) not in self._labelled:
            queue: list[Value] = [old, value]
            body[key] = queue
            self._queues.add(id(queue))
        elif self._repeated is None:
            self._fail(at, f"{key[:40]!r} is given twice")
        elif isinstance(old, list) and isinstance(value, list | dict):
            old += value if isinstance(value, list) else [value]
        else:
            try:
                body[key] = self._repeated(key, [old, value])
            except ValueError as error:
                self._fail(at, str(error))

    def _parse_value(self) -> Value:
        token = self._expect("string", "heredoc", "number", "word", "{", "[")
        match token.kind:
            case "string":
                return self._unquote(token)
            case "heredoc":
                return token.text
            case "number":
                return self._parse_number(token)
            case "{":
                return self._parse_body("}")
            case "[":
                return self._parse_list()
        if token.text not in _WORDS:
            self._fail(token.at, f"{token.text[:40]!r} is no value; write a string in double quotes")
        return _WORDS[token.text]

    def _parse_list(self) -> Value:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            self._fail(self._current.at, f"nests deeper than {DEPTH_MAX}")
        items: list[Value] = []
        while self._current.kind != "]":
            items.append(self._parse_value())
            if self._current.kind != "]":
                self._expect(",")
        self._advance()
        self._depth -= 1
        return items

    def _parse_number(self, token: _Token) -> int | float:
        digits = token.text
        if len(digits) > NUMBER_CHARS_MAX:
            self._fail(token.at, "the number is too long")
        if "x" in digits.lower():
            return int(digits, 16)
        if _OCTAL.fullmatch(digits):
            return int(digits, 8)
        value = float(digits) if set(digits) & set(".eE") else int(digits)
        if value in (float("inf"), float("-inf")):
            self._fail(token.at, "the number is too large")
        return value

    def _unquote(self, token: _Token) -> str:
        def plain(match: re.Match[str]) -> str:
            code = match[1]
            if code in _ESCAPES:
                return _ESCAPES[code]
            if self._repeated and not code.isprintable():  # errors of stored text must not change
                self._fail(token.at, f"a backslash before {code!r} is no escape")
            if len(code) == 1:
                self._fail(token.at, f"\\{code} is no escape")
            point = int(code, 8) if code.isdigit() else int(code[1:], 16)
            if point > 0x10FFFF or 0xD800 <= point < 0xE000:
                self._fail(token.at, f"\\{code} is no character")
            return chr(point)

        def piece(match: re.Match[str]) -> str:
            if match["gap"]:
                return match[0]
            text = _ESCAPE.sub(plain, match[0])
            return _as_utf8(text) if match["bytes"] else text

        inner = token.text[1:-1]
        return _PIECE.sub(piece, inner) if self._repeated else _ESCAPE.sub(plain, inner)


def _as_utf8(octets: str) -> str:
    """Decodes byte escapes as UTF-8, like Go. If that fails, each byte becomes one character."""
    try:
        return octets.encode("latin-1").decode()
    except UnicodeDecodeError:
        return octets


def _dedent_heredoc(body: str, margin: str) -> str:
    lines = body.split("\n")[:-1]
    if not all(line.startswith(margin) for line in lines):
        return body
    return "".join(f"{line.removeprefix(margin)}\n" for line in lines)
