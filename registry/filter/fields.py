"""The types of the fields that filters can select, and the operations that each type supports."""

from collections.abc import Mapping
from dataclasses import dataclass

EQUALS, IN, EMPTY, MATCHES = "equals", "in", "empty", "matches"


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
    """An object with known fields, by JSON name. It hashes by identity, because all Structs are constants."""

    fields: Mapping[str, "Field"]
    operations = frozenset[str]()
    zero = None


@dataclass(frozen=True, slots=True)
class ListOf:
    """A list of objects. A comparison matches if it matches any item."""

    item: "Field"
    operations = frozenset((EMPTY,))
    zero = ()


@dataclass(frozen=True, slots=True)
class MapOf:
    """A map with arbitrary keys. `in` tests for a key."""

    item: "Field"
    operations = frozenset((IN, EMPTY))
    zero = None


Field = Text | Number | Flag | Texts | Struct | ListOf | MapOf

TEXT, NUMBER, FLAG, TEXTS = Text(), Number(), Flag(), Texts()
TEXT_MAP = MapOf(TEXT)


def struct(*, text: str = "", number: str = "", flag: str = "", **fields: Field) -> Struct:
    """Builds a Struct. `text`, `number` and `flag` each list the fields of that type, separated by spaces.
    Fields of other types are keyword arguments."""
    plain: dict[str, Field] = dict.fromkeys(text.split(), TEXT)
    plain |= dict.fromkeys(number.split(), NUMBER)
    plain |= dict.fromkeys(flag.split(), FLAG)
    return Struct(plain | fields)
