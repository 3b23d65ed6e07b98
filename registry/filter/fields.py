"""The types of the fields that filters can select, and the operations that each type supports."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    NotRequired,
    Required,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

from weft.answers import Selectors

EQUALS = "equals"
IN = "in"
EMPTY = "empty"
MATCHES = "matches"


@dataclass(frozen=True, slots=True)
class Text:
    operations = frozenset((EQUALS, IN, EMPTY, MATCHES))
    zero = ""


@dataclass(frozen=True, slots=True)
class Number:
    operations = frozenset((EQUALS,))
    zero = 0


@dataclass(frozen=True, slots=True)
class Flag:
    operations = frozenset((EQUALS,))
    zero = False


@dataclass(frozen=True, slots=True)
class Texts:
    """A list of strings. `in` tests for membership."""

    operations = frozenset((IN, EMPTY))
    zero = ()


@dataclass(frozen=True, slots=True, eq=False)
class Struct:
    """The filter schema of an object: its known fields, by JSON name.

    It hashes by identity, because all Structs are constants. In the Struct of a whole row, `aliases` maps a
    selector to another one that is read instead.
    """

    fields: Mapping[str, Field]
    aliases: Mapping[tuple[str, ...], tuple[str, ...]] = field(default_factory=dict)
    operations = frozenset[str]()
    zero = None


@dataclass(frozen=True, slots=True)
class ListOf:
    """A list of objects. A comparison matches if it matches any item."""

    item: Field
    operations = frozenset((EMPTY,))
    zero = ()


@dataclass(frozen=True, slots=True)
class MapOf:
    """A map with arbitrary keys. `in` tests for a key."""

    item: Field
    operations = frozenset((IN, EMPTY))
    zero = None


Field = Text | Number | Flag | Texts | Struct | ListOf | MapOf

TEXT = Text()
NUMBER = Number()
FLAG = Flag()
TEXTS = Texts()
TEXT_MAP = MapOf(TEXT)


def struct(*, text: str = "", number: str = "", flag: str = "", **fields: Field) -> Struct:
    """Builds a Struct. `text`, `number` and `flag` each list the fields of that type, separated by spaces.
    Fields of other types are keyword arguments."""
    plain: dict[str, Field] = dict.fromkeys(text.split(), TEXT)
    plain |= dict.fromkeys(number.split(), NUMBER)
    plain |= dict.fromkeys(flag.split(), FLAG)
    return Struct(plain | fields)


_PLAIN: dict[object, Field] = {str: TEXT, int: NUMBER, float: NUMBER, bool: FLAG}


@cache
def fields_of(answer: type) -> Struct:
    """Returns the fields that filters can select in a type of `weft.answers`."""
    found = {name: _field_of(hint) for name, hint in get_type_hints(answer, include_extras=True).items()}
    return Struct({name: field_type for name, field_type in found.items() if field_type})


def _field_of(hint: Any) -> Field | None:
    """Returns the filter field for a type hint, or None if filters cannot select it, as with `Any`."""
    origin = get_origin(hint)
    arguments = [argument for argument in get_args(hint) if argument is not NoneType]
    for mark in arguments:
        if isinstance(mark, Selectors):
            return Struct(dict.fromkeys(mark.names, TEXT)) if mark.names else None
    if origin in (Annotated, NotRequired, Required):
        return _field_of(arguments[0])
    if origin in (Union, UnionType):
        return _field_of(arguments[0]) if len(arguments) == 1 else None
    if origin is Literal:
        return TEXT
    if origin is list:
        item = _field_of(arguments[0])
        return TEXTS if item is TEXT else item and ListOf(item)
    if origin is dict:
        item = _field_of(arguments[1])
        return item and MapOf(item)
    return fields_of(hint) if is_typeddict(hint) else _PLAIN.get(hint)
