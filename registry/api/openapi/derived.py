"""The schemas that follow from the code's own types: config entries, enumerations and filters."""

import re
from collections.abc import Iterable, Iterator
from types import NoneType, UnionType
from typing import Any, get_args, get_origin, get_type_hints

import msgspec

from weft.answers import Json
from weft.protocol.changes import Risk

from ...catalog.tables.acl_binding_rules import BIND_TYPES
from ...catalog.tables.change_watches import Outcome
from ...catalog.tables.changes import Cause
from ...config_entries.api_rules import NANOSECONDS
from ...config_entries.kinds import KINDS
from ...config_entries.schema import fields_of
from ...filter.fields import Field, ListOf, MapOf, Struct
from ...measurements.verdict import Health
from ..changes.proposal import Proposal
from ..mesh.chaos import ExperimentRequest
from .notation import SCHEMAS, object_schema, parse_type
from .typed import schema_of

_ENUMS: dict[str, Iterable[str]] = {
    "BindType": BIND_TYPES,
    "ChangeCause": Cause,
    "HealthState": [health.label for health in Health],
    "Risk": Risk,
    "WatchOutcome": Outcome,
}
_READ_ONLY = {  # the fields that the server adds to a config entry
    "CreateIndex": "int",
    "ModifyIndex": "int",
    "Status": "EntryStatus",
    "Precedence": "int",
    "LegacyID": "string",
    "LegacyCreateTime": "time",
    "LegacyUpdateTime": "time",
}
_WORDS = {str: "string", bool: "bool", int: "int", float: "number", object: "any", Any: "any"}
_CHOICES = re.compile(r"(list of )?`[^`]+`( \\\| `[^`]+`)*")


def schemas() -> dict[str, Json]:
    """Returns, by name, the OpenAPI schemas derived from Python types, such as config entries and enums."""
    found = {name: parse_type(f"enum({','.join(words)})") for name, words in _ENUMS.items()}
    classes: dict[str, type] = {}

    def add(kind: Any, within: str = "") -> str:
        name: str = kind.__name__
        if name not in classes:
            classes[name] = kind
            hints = get_type_hints(kind)
            properties = {}
            for attribute, spec, _ in fields_of(kind).values():
                if spec.is_supported:
                    word = _type_notation(hints[attribute], add(spec.inner, spec.name) if spec.inner else "")
                    if spec.is_duration:
                        word = "duration|int" if spec.name in NANOSECONDS.get(within, ()) else "duration"
                    elif _CHOICES.fullmatch(spec.what):
                        word = word.replace("string", f"enum({','.join(spec.what.split('`')[1::2])})")
                    properties[spec.name] = parse_type(f"{word} {spec.help}")
                elif spec.name in _READ_ONLY:
                    schema = parse_type(f"{_READ_ONLY[spec.name]} {spec.doc}")
                    properties[spec.name] = schema | {"readOnly": True}
            found[name] = object_schema(properties, [], "")
        assert classes[name] is kind, f"two config objects are named {name}: rename one"
        return name

    add(ExperimentRequest)
    names = {word: add(kind) for word, kind in KINDS.items()}
    for word, name in names.items():
        found[name]["properties"]["Kind"] = parse_type(f"enum({word})")
        found[name]["required"] = ["Kind"]
    mapping = {word: SCHEMAS + name for word, name in names.items()}
    found["ConfigKind"] = parse_type(f"enum({','.join(names)})")
    found["ConfigEntry"] = {"oneOf": list(map(parse_type, names.values()))}
    found["ConfigEntry"]["discriminator"] = {"propertyName": "Kind", "mapping": mapping}
    found["Proposal"] = _struct_schema(Proposal) | {"x-chapter": "config"}
    return found


def _struct_schema(kind: type[msgspec.Struct]) -> Json:
    fields = msgspec.structs.fields(kind)
    properties = {field.encode_name: schema_of(field.type) for field in fields}
    required = [field.encode_name for field in fields if field.required]
    return object_schema(properties, required, kind.__doc__ or "")


def _type_notation(hint: Any, inner: str) -> str:
    """Writes an annotation as a type of `notation`. `inner` names the class of nested objects."""
    origin = get_origin(hint)
    arguments = [argument for argument in get_args(hint) if argument is not NoneType]
    if origin is UnionType:
        return _type_notation(arguments[0], inner)  # None stands for an absent field
    if origin is tuple:
        return f"{_type_notation(arguments[0], inner)}[]"
    if origin:
        return f"map<{_type_notation(arguments[1], inner)}>"
    return inner or _WORDS[hint]


def filter_selectors(field: Field, path: str = "") -> Iterator[str]:
    """Yields the fields that `?filter=` can select. `*` stands for any key of a map."""
    if isinstance(field, Struct):
        for name, inner in field.fields.items():
            yield from filter_selectors(inner, f"{path}.{name}".lstrip("."))
    elif isinstance(field, ListOf | MapOf):
        yield from filter_selectors(field.item, path + ".*" * isinstance(field, MapOf))
    else:
        yield path
