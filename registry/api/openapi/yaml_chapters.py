"""Reads the operations and schemas that are still described in a chapter's YAML file, and not declared.

A chapter has `parameters`, `operations` and two groups of schemas, in the types of `notation`. The fields of
`answers` are required, and those of `bodies`, which clients also send, are optional. If clients send a type
of `weft.answers`, `bodies` names it, with the fields that only requests have and, as `Name!: ~`, those that
they need. One key may name several. An operation is named `METHOD /path/{parameter}`:

    summary, about   a title, and what else a user must know
    rights, sees     as `Rights` and `Sees`
    takes            the names of its parameters; `id.peer` is a second meaning of `id`
    body             the type of the request's body; `body?` if it may be empty
    200, 404, ...    the type of the answer: `empty`, `text`, `bytes(media/type)`, or JSON
    headers          the answer's own headers
    internal         true if only Weft's own programs call it; it then needs no schemas
    routeless        true if the process serves it outside of the route table
"""

import re
from collections.abc import Iterator
from functools import reduce
from operator import or_
from typing import Annotated, Any

from weft.answers import Json, Schema
from weft.answers.marks import MAY_BE_EMPTY, Media

from ..http.operation import INTERNAL, Fact, Header, Operation, Rights, Sees, Status, Text
from ..http.parameters import Parameter
from ..http.query import Query
from .notation import to_schema


def operations(tag: str, chapter: Json, common: Json) -> Iterator[tuple[Operation, bool]]:
    """Yields each operation, and whether it has a route."""
    parameters = common["parameters"] | chapter.get("parameters", {})
    for key, spec in chapter.get("operations", {}).items():
        method, path = key.split()
        own = {reference.partition(".")[0]: reference for reference in spec.get("takes", "").split()}
        names = {name: name for name in re.findall("{(.*?)}", path)} | own
        facts: list[Fact] = [_parameter(name, key, parameters) for name, key in names.items()]
        facts += (Status(code, _hint(line)) for code, line in spec.items() if isinstance(code, int))
        facts += map(Header, spec.get("headers", "").split())
        facts += (kind(spec[key]) for key, kind in (("rights", Rights), ("sees", Sees)) if key in spec)
        facts += [INTERNAL] if spec.get("internal") else []
        body = _hint(spec["body"]) if "body" in spec else None
        if "body?" in spec:
            body = Annotated[_hint(spec["body?"]), MAY_BE_EMPTY]
        text = f"{spec['summary']}\n\n{spec.get('about', '')}"
        yield Operation(tag, method, path, text, body, tuple(facts)), not spec.get("routeless")


def _parameter(name: str, key: str, parameters: Json) -> Parameter[str]:
    word, _, text = parameters[key.rstrip("!")].partition(" ")
    hint = None if word == "flag" else Annotated[Any, Schema(word)]
    return Parameter(name.rstrip("!"), text, hint, Query.text, key.endswith("!"))


def _hint(line: str) -> Any:
    word, _, text = line.partition(" ")
    hint = None if word == "empty" else reduce(or_, map(_choice, word.split("|")))
    return Annotated[hint, text] if text else hint


def _choice(word: str) -> Any:
    if word.startswith("bytes("):
        return Annotated[bytes, Media(word[6:-1])]
    return {"text": Text, "null": None}.get(word, Annotated[Any, Schema(word)])


def bodies(chapter: Json) -> Json:
    return {name: body for names, body in chapter.get("bodies", {}).items() for name in names.split()}


def add_schemas(tag: str, chapter: Json, schemas: dict[str, Json]) -> None:
    """Adds the chapter's schemas, or their fields if a type has the same name."""
    for group, is_required in ((bodies(chapter), False), (chapter.get("answers", {}), True)):
        for name, declared in group.items():
            inherited = {}
            if typed := schemas.get(name):
                assert typed["x-chapter"] == tag, f"two schemas are named {name}: rename one"
                bases = f"{declared.get('extends', '')} {name}"
                inherited = {"about": declared.get("about", typed.get("description", "")), "extends": bases}
            whole = declared | inherited if inherited else declared
            schemas[name] = to_schema(whole, schemas, is_required=is_required) | {"x-chapter": tag}
