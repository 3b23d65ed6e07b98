"""Converts the types of bodies, answers and parameters to the schemas of OpenAPI 3.0."""

import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from inspect import cleandoc
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict

from weft.answers import CLI_ONLY, Json, Schema
from weft.answers.marks import NEEDED, UNLISTED, Between, Limit, Media, find, unwrap

from ..http.respond import JSON_TYPE
from .notation import SCHEMAS, object_schema, parse_type

_WORDS = {str: "string", bool: "bool", int: "int", float: "number", Any: "any", Json: "object"}
_LIMITS = {"string": "maxLength", "array": "maxItems", "object": "maxProperties"}


def name_of(kind: Any) -> str:
    """`TokenBody` extends the answer `Token` by what only requests have, and describes both."""
    return str(kind.__name__).removesuffix("Body")


def answer_types(chapter: str) -> Iterator[Any]:
    """Yields the named types in `weft.answers.<chapter>`, if that module exists."""
    path = f"weft.answers.{chapter}"
    for kind in vars(import_module(path)).values() if find_spec(path) else ():
        if is_typeddict(kind) and kind.__module__ == path and not _is_inline(kind):
            yield kind


def named_types(hint: Any, within: tuple[Any, ...] = ()) -> Iterator[Any]:
    """Yields the named types that an annotation refers to, at any depth."""
    bare, marks = unwrap(hint)
    if find(marks, Schema) or bare in within:
        return
    if is_typeddict(bare) and not _is_inline(bare):
        yield bare
    for inner in _fields(bare).values() if is_typeddict(bare) else get_args(bare):
        yield from named_types(inner, (*within, bare))


def _is_inline(kind: Any) -> bool:
    return kind in getattr(sys.modules[kind.__module__], "INLINE", ())


def extend(kind: Any, schema: Json, known: dict[str, Json]) -> Json:
    """Adds the fields of the config entry that the module's `EXTENDS` names for this type."""
    if not (name := getattr(sys.modules[kind.__module__], "EXTENDS", {}).get(kind)):
        return schema
    base = known[name]
    return schema | {
        "required": base["required"] + schema["required"],
        "properties": base["properties"] | schema["properties"],
    }


def _fields(kind: Any) -> dict[str, Any]:
    hints = get_type_hints(kind, include_extras=True)
    hidden = (CLI_ONLY, UNLISTED)
    return {name: hint for name, hint in hints.items() if not any(mark in hidden for mark in unwrap(hint)[1])}


def object_of(kind: Any, *, is_sent: bool) -> Json:
    """A type that clients send requires only its `NEEDED` fields."""
    fields = _fields(kind)
    required = [
        name
        for name, hint in fields.items()
        if (NEEDED in unwrap(hint)[1] if is_sent else name in kind.__required_keys__)
    ]
    properties = {name: schema_of(hint, is_sent=is_sent) for name, hint in fields.items()}
    return object_schema(properties, required, cleandoc(kind.__doc__ or "").replace("\n", " "))


def description_of(hint: Any) -> str:
    return find(unwrap(hint)[1], str) or ""


def schema_of(hint: Any, *, is_sent: bool = False, is_described: bool = True) -> Json:
    bare, marks = unwrap(hint)
    more: Json = {}
    if is_described and (text := description_of(hint)):
        more = {"description": text} | ({"readOnly": True} if text.startswith("Read-only") else {})
    if own := find(marks, Schema):
        schema = parse_type(own.word)
    else:
        schema = _bare_schema(bare, is_sent)
        if NoneType in get_args(bare):
            more["nullable"] = True
    if (limit := find(marks, Limit)) and limit.maximum is not None:
        more[_LIMITS[schema["type"]]] = limit.maximum
    if bounds := find(marks, Between):
        more |= {"minimum": bounds.minimum, "maximum": bounds.maximum}
    return ({"allOf": [schema]} if more and "$ref" in schema else schema) | more  # a $ref has no siblings


def _bare_schema(bare: Any, is_sent: bool) -> Json:
    origin = get_origin(bare)
    if origin is Literal:
        return {"type": "string", "enum": list(get_args(bare))}
    if bare is bytes:
        return {"type": "string", "format": "binary"}
    if bare in _WORDS:
        return parse_type(_WORDS[bare])
    if is_typeddict(bare):
        return object_of(bare, is_sent=is_sent) if _is_inline(bare) else {"$ref": SCHEMAS + name_of(bare)}
    inner = [
        schema_of(argument, is_sent=is_sent, is_described=False)
        for argument in get_args(bare)
        if argument is not NoneType
    ]
    if origin in (Union, UnionType):
        return inner[0] if len(inner) == 1 else {"anyOf": inner}
    if len(inner) == 1:
        return {"type": "array", "items": inner[0]}
    return {"type": "object", "additionalProperties": inner[1]}


def content_of(hint: Any) -> Json:
    """Returns the `content` of a body or an answer. Code generators take the first media type of a union."""
    bare, marks = unwrap(hint)
    is_choice = get_origin(bare) in (Union, UnionType) and not find(marks, Schema)
    by_media: dict[str, list[Json]] = {}
    for choice in get_args(bare) if is_choice else (hint,):
        kind, marks = unwrap(choice)
        media = find(marks, Media) or Media(JSON_TYPE)
        schema = {} if kind is NoneType else schema_of(choice, is_described=False)
        by_media.setdefault(media.name, []).append(schema)
    return {media: {"schema": _any_of(schemas)} for media, schemas in by_media.items()}


def _any_of(schemas: list[Json]) -> Json:
    """An empty schema among others stands for null."""
    given = list(filter(None, schemas)) or [{}]
    schema = given[0] if len(given) == 1 else {"anyOf": given}
    if len(given) == len(schemas):
        return schema
    return ({"allOf": [schema]} if "$ref" in schema else schema) | {"nullable": True}
