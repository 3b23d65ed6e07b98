"""The result of a translation: the items to write, and notes for the user."""

from collections import Counter
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple

from weft.answers import Json

from .budget import CHARS_PER_STEP, Budget
from .source import Field

OUTPUT_STEPS = 8  # the work-budget cost of copying, checking and writing one value


class Level(StrEnum):
    WIDER = "wider"  # Weft may allow calls or requests that the original mesh denies
    DROPPED = "dropped"
    CHANGED = "changed"
    TODO = "todo"


class Note(NamedTuple):
    level: Level
    resource: str
    field: str
    text: str


class Key(NamedTuple):
    kind: str  # a kind of config entry, or a table such as `policy` or `key`
    name: str

    def __str__(self) -> str:
        return f"{self.kind}/{self.name}"


class Target(NamedTuple):
    """The settings of the Weft cluster that a translator needs. The defaults are those of `weft server`."""

    datacenter: str = "dc1"
    allows_calls: bool = False  # the default for calls without an intention
    has_acls: bool = True
    allows_requests: bool = False  # the default for requests without an ACL rule


@dataclass
class Plan:
    target: Target
    budget: Budget = field(default_factory=Budget)
    items: dict[Key, Json] = field(default_factory=dict)  # bodies for the HTTP API
    definitions: dict[str, Json] = field(default_factory=dict)  # service definitions by file name
    aliases: dict[str, str] = field(default_factory=dict)  # old host name -> service
    origins: dict[Key, Field] = field(default_factory=dict)
    sources: dict[Key, dict[str, Field]] = field(default_factory=dict)  # each item's input resources
    _resources: dict[str, Field] = field(default_factory=dict)
    _left_out: set[str] = field(default_factory=set)
    _partial: set[str] = field(default_factory=set)
    _notes: dict[Note, None] = field(default_factory=dict)

    def track(self, resource: Field) -> Field:
        """Registers an input resource, so that the report counts it and lists its unread fields."""
        self._resources[resource.resource] = resource
        resource.budget = self.budget
        return resource

    def spend(self, steps: int, about: Field) -> None:
        """Deducts `steps` from the work budget, for work other than reading fields.

        Raises a UsageError that names the resource of `about` once the budget is exceeded.
        """
        self.budget.spend(steps, about.file, about.resource)

    def spend_on(self, value: Any, about: Field) -> None:
        """Deducts the cost of checking and writing `value` from the work budget. Raises UsageError."""
        self.budget.spend_on(value, OUTPUT_STEPS, about.file, about.resource)

    def put(self, key: Key, body: Json, origin: Field) -> None:
        self.items[key] = body
        self.origins[key] = origin

    def entry(self, kind: str, name: str, origin: Field) -> Json:
        """Returns the planned config entry for editing, creating it if needed. `origin` is its input."""
        self.spend(1 + len(name) // CHARS_PER_STEP, origin)
        if (key := Key(kind, name)) not in self.items:
            self.put(key, {"Kind": kind, "Name": name}, origin)
        self.sources.setdefault(key, {}).setdefault(origin.resource, origin)
        return self.items[key]

    def note(self, level: Level, about: Field | str, text: str) -> None:
        """Adds a note. Every level except TODO marks the resource as partly translated."""
        self._add_note(level, about, text)
        if level != Level.TODO:
            self._partial.add(about if isinstance(about, str) else about.resource)

    def note_sources(self, level: Level, key: Key, text: str) -> None:
        for source in (self.sources.get(key) or {"": self.origins[key]}).values():
            self.note(level, source, text)

    def note_harmless(self, about: Field, text: str) -> None:
        """Notes a harmless change to `about`, if present. The resource still counts as fully translated."""
        if about:
            about.consume()
            self._add_note(Level.CHANGED, about, text)

    def _add_note(self, level: Level, about: Field | str, text: str) -> None:
        place = (about, "") if isinstance(about, str) else (about.resource, about.path)
        file = "" if isinstance(about, str) else about.file
        self.budget.spend(OUTPUT_STEPS + sum(map(len, (*place, text))) // CHARS_PER_STEP, file, place[0])
        self._notes[Note(level, *place, text)] = None

    def drop(self, about: Field, text: str, level: Level = Level.DROPPED) -> None:
        """Reports a field or a resource that the plan does not carry over, if it is present."""
        if about:
            about.consume()
            self.note(level, about, text)
            if not about.path:
                self._left_out.add(about.resource)

    def leave_out(self, about: Field, text: str) -> None:
        """Reports a resource as left out, because no working part of it remains."""
        self.note(Level.DROPPED, about, text)
        self._left_out.add(about.resource)

    def drop_unread(self) -> None:
        for resource in self._resources.values():
            for unread in resource.unread_fields():
                self.drop(unread, "Weft has no such setting.")

    @property
    def notes(self) -> list[Note]:
        return sorted(self._notes, key=lambda note: (list(Level).index(note.level), note))

    def count_outcomes(self) -> dict[str, Counter[str]]:
        counts: dict[str, Counter[str]] = {}
        for name in sorted(self._resources):
            fate = "left out" if name in self._left_out else "partial" if name in self._partial else "whole"
            counts.setdefault(name.partition("/")[0], Counter())[fate] += 1
        return counts


def compact(value: Any) -> Any:
    if isinstance(value, list):
        return [compact(item) for item in value]
    if isinstance(value, dict):
        return {key: member for key, child in value.items() if (member := compact(child))}
    return value
