"""The field types of config entries. Each function returns a dataclass field that carries its parser."""

import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from weft.formats.regex import InvalidPattern, compile_pattern
from weft.kernel.durations import InvalidDuration, format_duration, parse_duration_ns
from weft.protocol.ports import ANY_PORT, NAME_HINT, is_port_name

from .errors import InvalidEntry, UnreadableEntry
from .schema import Spec, field, read, spec_of, to_document

TEXT_CHARS_MAX = 256  # names, paths and header values
ITEMS_MAX = 64  # per list; routes and sources have their own limits
DAY_MS = 24 * 60 * 60 * 1000
JSON_DEPTH_MAX = 16  # the deepest nesting in a free-form JSON field
OPAQUE_ITEMS_MAX = 1024  # values in a free-form JSON field, counted at all depths
INTEGER_MAX = 2**31 - 1

Check = Callable[[str, str], None]  # a validator: takes a value and its path, and raises InvalidEntry


def text(
    name: str,
    doc: str,
    *,
    choices: tuple[str, ...] = (),
    maximum: int = TEXT_CHARS_MAX,
    check: Check | None = None,
    what: str = "text",
) -> Any:
    """A string field, "" by default. Input matches `choices` ignoring case, and gets their spelling."""
    spellings = {choice.lower(): choice for choice in choices}

    def parse(value: object, path: str) -> str:
        if not isinstance(value, str):
            raise UnreadableEntry(path, "must be a string")
        if len(value) > maximum:
            raise InvalidEntry(path, f"is longer than {maximum} characters")
        if spellings and value:
            if value.lower() not in spellings:
                raise InvalidEntry(path, f"{value[:50]!r} must be one of {', '.join(choices)}")
            value = spellings[value.lower()]
        if check and value:
            check(value, path)
        return value

    what = " \\| ".join(f"`{choice}`" for choice in choices) or what
    return field(Spec(name, what, doc, parse, choices=choices), "")


def pattern(name: str, doc: str) -> Any:
    return text(name, doc, maximum=1024, check=_check_pattern, what="RE2")


def _check_pattern(value: str, path: str) -> None:
    try:
        compile_pattern(value)
    except InvalidPattern as error:
        raise InvalidEntry(path, str(error)) from None


def flag(name: str, doc: str) -> Any:

    def parse(value: object, path: str) -> bool:
        if not isinstance(value, bool):
            raise UnreadableEntry(path, "must be true or false")
        return value

    return field(Spec(name, "boolean", doc, parse), False)


def optional_flag(name: str, doc: str) -> Any:
    """Declares a boolean field like `flag`, but its value is None if the field is absent."""
    return field(spec_of(flag(name, doc)))


def integer(name: str, doc: str, minimum: int = 0, maximum: int = INTEGER_MAX, *, default: int = 0) -> Any:
    def parse(value: object, path: str) -> int:
        return _parse_integer(value, path, minimum, maximum)

    return field(Spec(name, f"{minimum} to {maximum}", doc, parse, is_numeric=True), default)


def optional_integer(name: str, doc: str, minimum: int = 0, maximum: int = INTEGER_MAX) -> Any:
    """Declares an integer field from `minimum` to `maximum`, whose value is None if the field is absent."""
    return field(spec_of(integer(name, doc, minimum, maximum)))


def _parse_integer(value: object, path: str, minimum: int, maximum: int) -> int:
    if isinstance(value, float) and value.is_integer():
        value = int(value)  # HCL and Go clients write every number as a float
    if not isinstance(value, int) or isinstance(value, bool):
        raise UnreadableEntry(path, "must be an integer")
    if not minimum <= value <= maximum:
        raise InvalidEntry(path, f"must be from {minimum} to {maximum}, not {str(value)[:40]}")
    return value


def number(name: str, doc: str, minimum: float, maximum: float, *, default: float = 0.0) -> Any:
    def parse(value: object, path: str) -> float:
        return _parse_number(value, path, minimum, maximum)

    return field(
        Spec(name, f"{minimum:g} to {maximum:g}", doc, parse, _int_if_whole, is_numeric=True), default
    )


def optional_number(name: str, doc: str, minimum: float, maximum: float) -> Any:
    """Declares a number field from `minimum` to `maximum`, whose value is None if the field is absent."""
    return field(spec_of(number(name, doc, minimum, maximum)))


def _parse_number(value: object, path: str, minimum: float, maximum: float) -> float:
    if not isinstance(value, int | float) or isinstance(value, bool):
        raise UnreadableEntry(path, "must be a number")
    if not math.isfinite(value) or not minimum <= value <= maximum:
        raise InvalidEntry(path, f"must be from {minimum:g} to {maximum:g}, not {str(value)[:40]}")
    return float(value)


def _int_if_whole(value: float) -> float | int:
    return int(value) if value.is_integer() else value


def duration(name: str, doc: str, most_ms: int = DAY_MS) -> Any:
    """Accepts a Go duration or a number of nanoseconds, and stores milliseconds. The default is 0."""

    def parse(value: object, path: str) -> int:
        if value == "":
            return 0
        nanoseconds = _parse_nanoseconds(value, path)
        if not 0 <= nanoseconds <= most_ms * 1_000_000:
            raise InvalidEntry(path, f"must be from 0s to {format_duration(most_ms / 1000)}")
        return -(-nanoseconds // 1_000_000)

    maximum = format_duration(most_ms / 1000)
    spec = Spec(
        name, f"duration, to {maximum}", doc, parse, lambda ms: format_duration(ms / 1000), is_duration=True
    )
    return field(spec, 0)


def optional_duration(name: str, doc: str) -> Any:
    """Declares a duration field, stored in milliseconds, whose value is None if the field is absent."""
    spec = spec_of(duration(name, doc))
    return field(replace(spec, read=lambda value, path: None if value == "" else spec.read(value, path)))


def _parse_nanoseconds(value: object, path: str) -> int:
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    try:
        if isinstance(value, str) and len(value) <= 40:
            return parse_duration_ns(value)
    except InvalidDuration:
        pass
    raise UnreadableEntry(path, "must be a duration such as 30s")


def texts(
    name: str,
    doc: str,
    *,
    choices: tuple[str, ...] = (),
    maximum: int = ITEMS_MAX,
    check: Check | None = None,
) -> Any:

    def parse(value: object, path: str) -> tuple[str, ...]:
        items = _parse_list(value, path, maximum)
        for at, item in enumerate(items):
            _check_text(item, f"{path}[{at}]", choices, check)
        return tuple(items)

    what = (
        f"list of {' | '.join(f'`{choice}`' for choice in choices)}".replace("|", "\\|")
        if choices
        else "list of text"
    )
    return field(Spec(name, what, doc, parse, list, choices=choices), ())


def _check_text(item: object, path: str, choices: tuple[str, ...], check: Check | None) -> None:
    if not isinstance(item, str):
        raise UnreadableEntry(path, "must be a string")
    if not 0 < len(item) <= TEXT_CHARS_MAX:
        raise InvalidEntry(path, f"must have 1 to {TEXT_CHARS_MAX} characters")
    if choices and item not in choices:
        raise InvalidEntry(path, f"{item[:50]!r} must be one of {', '.join(choices)}")
    if check:
        check(item, path)


def integers(name: str, doc: str, minimum: int, maximum: int) -> Any:

    def parse(value: object, path: str) -> tuple[int, ...]:
        items = _parse_list(value, path, ITEMS_MAX)
        return tuple(_parse_integer(item, f"{path}[{at}]", minimum, maximum) for at, item in enumerate(items))

    return field(Spec(name, f"list of {minimum} to {maximum}", doc, parse, list, is_numeric=True), ())


def numbers(name: str, doc: str, minimum: float, maximum: float) -> Any:

    def parse(value: object, path: str) -> tuple[float, ...]:
        items = _parse_list(value, path, ITEMS_MAX)
        return tuple(_parse_number(item, f"{path}[{at}]", minimum, maximum) for at, item in enumerate(items))

    def serialise(value: tuple[float, ...]) -> list[object]:
        return [_int_if_whole(item) for item in value]

    return field(
        Spec(name, f"list of {minimum:g} to {maximum:g}", doc, parse, serialise, is_numeric=True), ()
    )


def _parse_list(value: object, path: str, maximum: int) -> list[Any]:
    if isinstance(value, dict):
        value = [value]  # HCL writes a list of one as a block
    if not isinstance(value, list):
        raise UnreadableEntry(path, "must be a list")
    if len(value) > maximum:
        raise InvalidEntry(path, f"has {len(value)} items; the limit is {maximum}")
    return value


def nested[T](name: str, kind: type[T], doc: str, *, is_shown_empty: bool = False) -> Any:
    def parse(value: object, path: str) -> T | None:
        return None if is_shown_empty and value == {} else read(kind, value, path)

    return field(Spec(name, "object", doc, parse, to_document, kind, is_shown_empty), None)


def objects[T](name: str, kind: type[T], doc: str, *, maximum: int = ITEMS_MAX) -> Any:

    def parse(value: object, path: str) -> tuple[T, ...]:
        items = _parse_list(value, path, maximum)
        return tuple(read(kind, item, f"{path}[{at}]") for at, item in enumerate(items))

    def serialise(value: tuple[T, ...]) -> list[object]:
        return [to_document(item) for item in value]

    return field(Spec(name, f"list of objects, to {maximum}", doc, parse, serialise, kind), ())


def object_map[T](name: str, kind: type[T], doc: str, *, check: Check, maximum: int = ITEMS_MAX) -> Any:
    """A map from names to objects of the class `kind`. `check` validates each name."""

    def parse(value: object, path: str) -> dict[str, T]:
        parsed: dict[str, T] = {}
        for key, item in sorted(_parse_map(value, path, maximum).items()):
            check(key, path)
            parsed[key] = read(kind, item, f'{path}["{key}"]')
        return parsed

    def serialise(value: Mapping[str, T]) -> dict[str, object]:
        return {key: to_document(item) for key, item in value.items()}

    return field(Spec(name, f"objects by name, to {maximum}", doc, parse, serialise, kind), factory=dict)


def _parse_map(value: object, path: str, maximum: int) -> dict[str, Any]:
    if isinstance(value, list) and len(value) == 1:
        value = value[0]
    if not isinstance(value, dict) or not all(isinstance(key, str) for key in value):
        raise UnreadableEntry(path, "must be an object")
    if len(value) > maximum:
        raise InvalidEntry(path, f"has {len(value)} entries; the limit is {maximum}")
    return value


def text_map(
    name: str, doc: str, *, check: Callable[[str, str, str], None] | None = None, maximum: int = ITEMS_MAX
) -> Any:
    """A map of strings with free-form keys. `check` takes key, value and path."""

    def parse(value: object, path: str) -> dict[str, str]:
        pairs = sorted(_parse_map(value, path, maximum).items())
        strings = {key: "" if item is None else item for key, item in pairs}  # Go decodes null as ""
        for key, item in strings.items():
            if not isinstance(item, str):
                raise UnreadableEntry(f"{path}.{key[:100]}", "must be a string")
            if len(key) > TEXT_CHARS_MAX or len(item) > 2 * TEXT_CHARS_MAX:
                raise InvalidEntry(f"{path}.{key[:100]}", f"is longer than {2 * TEXT_CHARS_MAX} characters")
            if check:
                check(key, item, path)
        return strings

    return field(Spec(name, "text by name", doc, parse, dict), factory=dict)


def opaque(name: str, doc: str) -> Any:
    """Declares a field that holds any JSON object. The object is kept unchanged, including its key order."""

    def parse(value: object, path: str) -> dict[str, object]:
        document = _parse_map(value, path, OPAQUE_ITEMS_MAX)
        _check_json_size(document, path, JSON_DEPTH_MAX, [OPAQUE_ITEMS_MAX])
        return document

    return field(Spec(name, "object", doc, parse), factory=dict)


def _check_json_size(value: object, path: str, depth: int, left: list[int]) -> None:
    children = value.values() if isinstance(value, dict) else value if isinstance(value, list) else ()
    left[0] -= len(children)
    if left[0] < 0 or (children and not depth):
        raise InvalidEntry(path, f"has more than {OPAQUE_ITEMS_MAX} values or {JSON_DEPTH_MAX} levels")
    for child in children:
        _check_json_size(child, path, depth - 1, left)


def unsupported(name: str, why: str) -> Any:
    """A Consul field that Weft lacks. It accepts only empty values, and refuses others with `why`."""

    def parse(value: object, path: str) -> None:
        if not _is_empty(value):
            raise InvalidEntry(path, f"is not supported: {why}")

    return field(Spec(name, "", why, parse, is_supported=False), None)


def absent_if_empty(declared: Any) -> Any:
    """Lets an empty value count as absent. Consul's clients send such values for what they do not use."""
    spec = spec_of(declared)

    def parse(value: object, path: str) -> Any:
        return declared.default if _is_empty(value) else spec.read(value, path)

    return field(replace(spec, read=parse), declared.default)


def only_in_entries(declared: Any) -> Any:
    """Marks a field that a registration's opaque `Config` ignores. Stored ones may hold anything there."""
    return field(replace(spec_of(declared), is_only_in_entries=True), declared.default)


def port_name(doc: str, *, name: str = "Port", may_be_any: bool = False) -> Any:

    def parse(value: object, path: str) -> object:
        is_blank = value == "" or (may_be_any and value == ANY_PORT)
        if not (is_blank or (isinstance(value, str) and is_port_name(value))):
            raise InvalidEntry(
                path, f"{str(value)[:64]!r} must be a name in the service's Ports: {NAME_HINT}"
            )
        return value

    return field(Spec(name, "text", doc, parse), "")


def _is_empty(value: object) -> bool:
    if isinstance(value, dict):
        return all(map(_is_empty, value.values()))
    if isinstance(value, list):
        return all(map(_is_empty, value))
    return not value


def tenancy(name: str) -> Any:
    """A Namespace or Partition field. It accepts only `default` or ""."""

    def parse(value: object, path: str) -> None:
        if value not in ("", "default"):
            raise InvalidEntry(path, "is not supported: leave it out or write default")

    return field(Spec(name, "", "`default` only.", parse, is_supported=False), None)


def read_only(name: str, doc: str) -> Any:
    """A read-only field. Clients may send it back, and the server ignores it."""
    return field(Spec(name, "", doc, lambda value, path: None, is_supported=False), None)
