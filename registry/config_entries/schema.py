"""Converts config objects from and to JSON, using the `Spec` of each dataclass field.

As in Consul, `PathPrefix`, `pathprefix` and `path_prefix` name the same field. `read` refuses unknown keys,
so that a misspelt setting cannot silently become the default. `to_document` uses the declared names and
omits defaults, so equal settings give equal bytes.
"""

import dataclasses
import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache
from typing import Any, NamedTuple, cast, get_args

from weft.formats.json_fields import canonical_key

from .affects import Affects
from .errors import InvalidEntry, UnreadableEntry

_SPEC = "spec"


@dataclass(frozen=True, slots=True)
class Spec:
    """Describes a config field. `read(value, path)` parses its JSON value, and `show` converts it back."""

    name: str  # the JSON key
    what: str  # the type and limits, for the reference page
    doc: str
    read: Callable[[Any, str], Any]
    show: Callable[[Any], object] = lambda value: value
    inner: type | None = None  # the class of nested objects
    is_shown_empty: bool = False
    is_supported: bool = True
    is_duration: bool = False
    is_numeric: bool = False  # a number, or a list of numbers
    is_only_in_entries: bool = False
    choices: tuple[str, ...] = ()  # the values of a text, or of a list of texts, if they are fixed
    affects: Affects | None = None  # from the field's annotation

    @property
    def help(self) -> str:
        why = self.affects and self.affects.ignored_because
        return f"Has no effect: {why}." if why else self.doc


def field(spec: Spec, zero: object = None, factory: Callable[[], object] | None = None) -> Any:
    if factory is not None:
        return dataclasses.field(default_factory=factory, metadata={_SPEC: spec})
    return dataclasses.field(default=zero, metadata={_SPEC: spec})


def spec_of(declared: dataclasses.Field[Any]) -> Spec:
    return cast(Spec, declared.metadata[_SPEC])


class DeclaredField(NamedTuple):
    attribute: str
    spec: Spec
    default: object


@cache
def fields_of(kind: Any) -> dict[str, DeclaredField]:
    declared = (
        dataclass_field for dataclass_field in dataclasses.fields(kind) if _SPEC in dataclass_field.metadata
    )
    return {
        canonical_key(dataclass_field.metadata[_SPEC].name): DeclaredField(
            dataclass_field.name, _full_spec(dataclass_field), _field_default(dataclass_field)
        )
        for dataclass_field in declared
    }


def _full_spec(dataclass_field: dataclasses.Field[Any]) -> Spec:
    affects = next(
        (annotation for annotation in get_args(dataclass_field.type) if isinstance(annotation, Affects)), None
    )
    return dataclasses.replace(spec_of(dataclass_field), affects=affects)


def _field_default(dataclass_field: dataclasses.Field[Any]) -> object:
    return (
        dataclass_field.default_factory()
        if callable(dataclass_field.default_factory)
        else dataclass_field.default
    )


def read[T](kind: type[T], raw: object, path: str, *, is_lenient: bool = False, **preset: Any) -> T:
    """Builds a `kind` from JSON. Extra keyword arguments preset attributes. Raises InvalidEntry.

    `is_lenient` is for the opaque `Config` of registrations. It ignores unknown keys, which other programs
    may read. It also ignores the fields that are `only_in_entries`.
    """
    if isinstance(raw, list) and len(raw) == 1:
        raw = raw[0]  # HCL writes a block as a list of one
    if not isinstance(raw, dict):
        raise UnreadableEntry(path, "must be an object")
    specs = fields_of(cast(Any, kind))
    values = dict(preset)
    seen = set[str]()
    for key, value in raw.items():
        declared = specs.get(canonical_key(str(key)))
        if is_lenient and (
            declared is None or not declared.spec.is_supported or declared.spec.is_only_in_entries
        ):
            continue
        if declared is None:
            at = _join_path(path, str(key))[:200]
            raise UnreadableEntry("", f'invalid config key "{at}"', field=at)
        attribute, spec, _ = declared
        if attribute in seen:
            raise UnreadableEntry(_join_path(path, spec.name), "is written twice")
        seen.add(attribute)
        if value is not None:
            values[attribute] = spec.read(value, _join_path(path, spec.name))
    parsed = kind(**values)
    validate = getattr(parsed, "validate", None)
    if validate is not None:
        validate(path)
    return parsed


def to_document(value: object) -> dict[str, object]:
    """Converts a config object to a JSON object, omitting defaults. The inverse of `read`."""
    document: dict[str, object] = {spec.name: spec.show(setting) for spec, setting in non_defaults(value)}
    empty = (
        declared.spec.name
        for declared in fields_of(cast(Any, type(value))).values()
        if declared.spec.is_shown_empty
    )
    return {name: {} for name in empty} | document


def walk_objects(value: object, path: str = "") -> Iterator[tuple[str, object]]:
    """Yields the object and all nested objects with their paths, innermost first."""
    for attribute, spec, default in _nested_fields(cast(Any, type(value))):
        if (setting := getattr(value, attribute)) == default:
            continue
        at = _join_path(path, spec.name)
        if isinstance(setting, tuple):
            for position, item in enumerate(setting):
                yield from walk_objects(item, f"{at}[{position}]")
        elif isinstance(setting, Mapping):
            for key, item in setting.items():
                yield from walk_objects(item, f"{at}[{json.dumps(key)}]")
        else:
            yield from walk_objects(setting, at)
    yield path, value


@cache
def _nested_fields(kind: Any) -> tuple[DeclaredField, ...]:
    return tuple(declared for declared in fields_of(kind).values() if declared.spec.inner)


def canonical_json(value: object) -> bytes:
    """Returns compact JSON with sorted keys, so that equal values give equal bytes."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


def non_defaults(value: object) -> Iterator[tuple[Spec, Any]]:
    for attribute, spec, default in fields_of(cast(Any, type(value))).values():
        setting = getattr(value, attribute)
        if setting != default:
            yield spec, setting


def _join_path(path: str, name: str) -> str:
    return f"{path}.{name}" if path and name else path or name


def refuse_unless(condition: object, path: str, name: str, reason: str) -> None:
    if not condition:
        raise InvalidEntry(_join_path(path, name), reason)
