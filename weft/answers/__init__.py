"""The answers of the HTTP API as `TypedDict`s, in one module for each chapter of its description. Sans-IO.

The servers' renderers return these types, the command line reads them, and both the fields of filters and the
schemas of OpenAPI follow from them. Nothing checks them at run time.

- A class's name, its docstring and the text in `Annotated[str, "A UUID."]` go into the OpenAPI document.
- A field is `NotRequired` if an answer of this release or the previous one may lack it. Read it with `get`.
- A module's `INLINE` lists the types that have no name in OpenAPI. It describes them where they are used.
- A module's `EXTENDS` names the config entry whose fields a type has too.

The modules import no library. Supervisors and sidecars load none of them.
"""

from collections.abc import Mapping
from typing import Annotated, Any, NamedTuple

Json = dict[str, Any]
"""An object without a type: a request, a part that is stored as it is sent, or another program's document."""


class Schema(NamedTuple):
    """Gives a field another type in OpenAPI than its annotation has. `openapi/notation.py` has the words."""

    word: str


class Selectors(NamedTuple):
    """Names the texts that filters can select inside a field, in place of those that its type has."""

    names: tuple[str, ...]


NOT_SELECTABLE = Selectors(())
CLI_ONLY = object()
"""Marks a field that the command line adds to an answer. OpenAPI omits it."""

Base64 = Annotated[str, Schema("base64")]
Duration = Annotated[str, Schema("duration")]
Time = Annotated[str, Schema("time")]


def omit_empty[Answer: Mapping[str, object]](answer: Answer, *keys: str) -> Answer:
    """Deletes those of `keys` whose values are empty, zero or false, as Go's `omitempty` does."""
    for key in keys:
        if not answer[key]:
            del answer[key]  # type: ignore[attr-defined]  # a TypedDict is a dict
    return answer
