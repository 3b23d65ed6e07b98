"""Writes the terms of today's commands for the next release's upgrade gate. Run it after a release."""

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from google.protobuf.descriptor import Descriptor

from registry.catalog import upgrade_gate
from registry.catalog.upgrade_gate import KIND, SELECTOR, TERMS_FILE, Term
from registry.config_entries.kinds import KINDS
from registry.config_entries.schema import fields_of
from registry.filter.fields import Field, ListOf, MapOf, Struct
from registry.filter.rows import HEALTH_ENTRY
from weft.pb.catalog.v1.command_pb2 import Command


def all_terms() -> set[Term]:
    terms = {*_of_message(Command.DESCRIPTOR), *_of_selectors(SELECTOR, HEALTH_ENTRY)}
    for name, kind in KINDS.items():
        terms |= {(KIND, name), *_of_class(name, kind)}
    return terms


def _of_message(message: Descriptor) -> Iterator[Term]:
    for field in message.fields:
        if not message.GetOptions().map_entry:
            yield message.name, field.name
        if field.message_type:
            yield from _of_message(field.message_type)
        elif field.enum_type:
            yield from ((field.enum_type.name, str(value.number)) for value in field.enum_type.values)


def _of_class(owner: str, kind: type) -> Iterator[Term]:
    for _, spec, _ in fields_of(kind).values():
        if spec.is_supported:
            yield owner, spec.name
        yield from ((f"{owner}.{spec.name}", choice) for choice in spec.choices)
        if spec.inner:
            yield from _of_class(f"{owner}.{spec.name}", spec.inner)


def _of_selectors(owner: str, field: Field) -> Iterator[Term]:
    if isinstance(field, ListOf | MapOf):
        yield from _of_selectors(owner, field.item)
    elif isinstance(field, Struct):
        for name, inner in field.fields.items():
            yield owner, name
            yield from _of_selectors(f"{owner}.{name}", inner)


def main() -> None:
    names = defaultdict(list)
    for owner, name in sorted(all_terms()):
        names[owner].append(name)
    lines = (f"{owner} {' '.join(names[owner])}\n" for owner in names)
    Path(upgrade_gate.__file__).with_name(TERMS_FILE).write_text("".join(lines))


if __name__ == "__main__":
    main()
