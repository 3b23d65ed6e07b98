"""Marks for `Annotated`, and `Reading`: the limits, defaults and other rules of the API's requests. Sans-IO.

`weft/formats/reader.py` obeys them, and `registry/api/openapi/typed.py` describes them.
"""

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Annotated, Any, NamedTuple, NotRequired, Required, get_args, get_origin

NEEDED = object()
"""OpenAPI requires the field in a request. Its handler refuses an empty one, in Consul's words."""
UNLISTED = object()
"""OpenAPI omits the field. Only Consul's clients or Weft's own programs send it."""
MAY_BE_EMPTY = object()
"""Marks a whole body. An empty one reads as `{}`."""
MAY_BE_TINY = object()
"""A duration may be a number below a million, although such a number counts nanoseconds."""


# These are no tuples: `Annotated` caches by equality, and would take `Limit(1)` for `Default(1)`.
class Limit:
    """The most characters of a text, or items of a list or a map. None leaves the limit to the handler."""

    def __init__(self, maximum: int | None) -> None:
        self.maximum = maximum


class Between:
    """The range of an integer."""

    def __init__(self, minimum: int, maximum: int) -> None:
        self.minimum = minimum
        self.maximum = maximum


class Default:
    """The value of an absent field, in place of its type's zero."""

    def __init__(self, value: object) -> None:
        self.value = value


class ReadBy:
    """Reads the field by `read(value, path)`, for a rule or an error text of its own. It never gets null."""

    def __init__(self, read: Callable[[Any, str], object]) -> None:
        self.read = read


AS_SENT = ReadBy(lambda value, _path: value)
"""The handler gives the field to another parser, which checks its type."""


class ReadLater:
    """Marks a body of `bytes` that the handler reads as this type, for its own order or texts of errors."""

    def __init__(self, kind: object) -> None:
        self.kind = kind


class Media:
    """The media type of a body or an answer that is not JSON."""

    def __init__(self, name: str) -> None:
        self.name = name


class Reading(NamedTuple):
    ignores: Iterable[str] = ()  # keys without effect, declared or not, which clients send back from a read
    lacks: Iterable[str] = ()  # declared keys that only answers have, and that are unknown in a request
    refuses: Mapping[str, str] = MappingProxyType({})  # keys that must be empty, with the reason
    is_lenient: bool = False  # unknown keys are ignored

    def __call__[T](self, kind: type[T]) -> type[T]:
        """Decorates a `TypedDict` with these options. Its subclasses do not inherit them."""
        kind.reading = self  # type: ignore[attr-defined]
        return kind


def unwrap(hint: Any) -> tuple[Any, tuple[Any, ...]]:
    """Returns an annotation's bare type and its marks."""
    if get_origin(hint) in (NotRequired, Required):
        (hint,) = get_args(hint)
    return (hint.__origin__, hint.__metadata__) if get_origin(hint) is Annotated else (hint, ())


def find[T](marks: tuple[Any, ...], kind: type[T]) -> T | None:
    """Returns the outermost mark of this kind."""
    return next((mark for mark in reversed(marks) if isinstance(mark, kind)), None)
