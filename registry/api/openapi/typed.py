"""Converts the TypedDicts of `weft.answers` to the short schema declarations that `notation` reads."""

from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from inspect import cleandoc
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

from weft.answers import CLI_ONLY, Json, Schema

_WORDS = {str: "string", bool: "bool", int: "int", float: "number", NoneType: "null", Any: "any"}


def declarations(chapter: str) -> Iterator[tuple[str, Json]]:
    """Yields the name and fields of each named type in `weft.answers.<chapter>`, if that module exists."""
    path = f"weft.answers.{chapter}"
    members = vars(import_module(path)) if find_spec(path) else {}
    inline = members.get("INLINE", ())
    for name, kind in members.items():
        if is_typeddict(kind) and kind.__module__ == path and kind not in inline:
            yield name, _declare(kind, inline)


def _declare(kind: Any, inline: tuple[type, ...]) -> Json:
    declared: Json = {"about": cleandoc(kind.__doc__ or "").replace("\n", " ")}
    for name, hint in get_type_hints(kind, include_extras=True).items():
        if get_origin(hint) in (NotRequired, Required):
            (hint,) = get_args(hint)
        bare, *marks = get_args(hint) if get_origin(hint) is Annotated else (hint,)
        if CLI_ONLY in marks:
            continue
        key = name if name in kind.__required_keys__ else f"{name}?"
        if bare in inline:
            declared[key] = _declare(bare, inline)
        elif get_origin(bare) is list and (item := get_args(bare)[0]) in inline:
            declared[key] = [_declare(item, inline)]
        else:
            declared[key] = " ".join([_word(hint), *[mark for mark in marks if isinstance(mark, str)][-1:]])
    return declared


def _word(hint: Any) -> str:
    origin = get_origin(hint)
    arguments = get_args(hint)
    if origin is Annotated:
        return next((argument.word for argument in arguments if isinstance(argument, Schema)), "") or _word(
            arguments[0]
        )
    if origin in (Union, UnionType):
        return "|".join(map(_word, arguments))
    if origin is Literal:
        return f"enum({','.join(arguments)})"
    if hint == Json:
        return "object"
    if len(arguments) == 1:
        return f"{_word(arguments[0])}[]"
    if len(arguments) == 2:
        return f"map<{_word(arguments[1])}>"
    return hint.__name__ if is_typeddict(hint) else _WORDS[hint]
