"""What a route declares for OpenAPI and the manual."""

from typing import Annotated, Any

from msgspec import Struct

from weft.answers.marks import Media

from .parameters import Parameter

Text = Annotated[str, Media("text/plain")]
Binary = Annotated[bytes, Media("application/octet-stream")]


class Status(Struct, frozen=True):
    """An answer beside 200 and the usual errors. A text in `Annotated` describes it."""

    code: int
    answer: Any = Text


class Header(Struct, frozen=True):
    """A header of the answer 200."""

    name: str


class Rights(Struct, frozen=True):
    """What the handler checks itself. The route's guard adds its own right."""

    text: str


class Sees(Struct, frozen=True):
    """The rights that decide which rows a list shows."""

    text: str


class Internal(Struct, frozen=True):
    """Only Weft's own programs call the operation, so the manual omits it."""


Fact = Parameter[Any] | Status | Header | Rights | Sees | Internal
INTERNAL = Internal()
NOT_FOUND = Status(404)
CONFLICT = Status(409)
WARNS = Header("X-Weft-Warnings")


class Operation(Struct, frozen=True):
    chapter: str
    method: str
    path: str  # as in OpenAPI: `/v1/acl/token/{accessor}/clone`
    text: str  # a summary, and after an empty line what else a user must know
    body: Any  # the type of the request's body, or None
    facts: tuple[Fact, ...]

    def all[T](self, kind: type[T]) -> list[T]:
        return [fact for fact in self.facts if isinstance(fact, kind)]
