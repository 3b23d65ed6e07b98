"""Reads a resource of another mesh, and remembers which of its fields were read."""

import re
from collections.abc import Iterator
from typing import Any, NoReturn

from weft.formats.json_fields import canonical_key
from weft.kernel.errors import UsageError
from weft.kernel.text import as_number

from .budget import CHARS_PER_STEP, Budget

_UNKNOWN = re.compile("\0([^\0]*)\0")


def placeholder(parameter: str) -> str:
    """Returns a placeholder for a value known only to the deployed CloudFormation stack. Reading it fails."""
    return f"\0{parameter}\0"


def placeholders_in(value: object) -> list[str]:
    return _UNKNOWN.findall(value) if isinstance(value, str) else []


class Field:
    """Wraps a value of an input resource, and records whether it was read. An absent value is falsy. The
    accessors raise UsageError for a wrong type. `portMapping`, `PortMapping` and `port_mapping` are the same
    key."""

    def __init__(self, value: Any, resource: str, file: str = "", path: str = "") -> None:
        self.value = value
        self.resource = resource  # such as `virtualNode/cart`
        self.file = file
        self.path = path
        # the work budget that each access is charged to; set by `Plan.track`
        self.budget: Budget | None = None
        self._root = self
        self._children: dict[str | int, Field] = {}
        self._is_read = False
        self._is_entered = False

    def __bool__(self) -> bool:
        return self.value not in (None, "", [])

    def __getitem__(self, key: str) -> Field:
        members = self._object()
        wanted = canonical_key(key)
        self._spend(len(members), sum(map(len, members)))
        spelling = next((name for name in members if canonical_key(name) == wanted), key)
        return self._child(spelling, members.get(spelling))

    def __iter__(self) -> Iterator[Field]:
        if self and not isinstance(self.value, list):
            self.fail("must be a list")
        self._is_entered = True
        return (self._child(at, item) for at, item in enumerate(self.value or ()))

    def pairs(self) -> list[tuple[str, Field]]:
        """Returns the object's (key, field) pairs. Use it for maps with user-chosen keys, such as labels."""
        return [(key, self._child(key, value)) for key, value in self._object().items()]

    def consume(self) -> Any:
        """The raw value. Everything within it counts as read."""
        self._is_read = True
        return self.value

    def skip(self, *keys: str) -> None:
        """Marks members as read. Use it for those that configure nothing, such as timestamps."""
        for key in keys:
            self[key].consume()

    def text(self, default: str = "") -> str:
        self._spend(1, len(self.value) if isinstance(self.value, str) else 0)
        if isinstance(self.consume(), dict | list) or placeholders_in(self.value):
            self.fail("must be text")
        if isinstance(self.value, bool):
            return str(self.value).lower()
        return str(self.value) if self else default

    def required(self) -> str:
        return self.text() or self.fail("is missing")

    def choice(self, *choices: str) -> str:
        word = self.text(choices[0]).lower()
        match = next((choice for choice in choices if choice.lower() == word), "")
        return match or self.fail(f"must be one of {', '.join(choices)}")

    def texts(self) -> list[str]:
        return [item.text() for item in self]

    def text_map(self) -> dict[str, str]:
        return {key: member.text() for key, member in self.pairs()}

    def number(self, default: float = 0) -> float:
        number: float = as_number(self.consume()) if self else default
        is_number = type(number) in (int, float) and 0 <= number < 2**63
        return number if is_number else self.fail("must be a plain number, 0 or more")

    def integer(self, default: int = 0) -> int:
        number = self.number(default)
        return number if isinstance(number, int) else self.fail("must be a whole number")

    def flag(self) -> bool:
        return self.choice("false", "true", "no", "yes", "off", "on") in ("true", "yes", "on")

    def unread_fields(self) -> Iterator[Field]:
        """Yields the non-empty fields that were never read, without descending into them."""
        if self._is_read or not self:
            return
        if not self._is_entered:
            yield self
            return
        children = self if isinstance(self.value, list) else dict(self.pairs()).values()
        for child in children:
            yield from child.unread_fields()

    def fail(self, reason: str) -> NoReturn:
        if names := dict.fromkeys(placeholders_in(self.value)):
            flags = " ".join(f"--parameter {name}=VALUE" for name in names)
            reason = f"needs a value of the deployed stack; give {flags}"
        raise UsageError(": ".join(filter(None, (self.file, self.resource, self.path, reason))))

    def _object(self) -> dict[str, Any]:
        if isinstance(self.value, list) and len(self.value) == 1:
            self.value = self.value[0]  # Terraform writes a block as a list of one
        if self and not isinstance(self.value, dict):
            self.fail("must be an object")
        self._is_entered = True
        return self.value or {}

    def _child(self, key: str | int, value: Any) -> Field:
        self._spend(1, len(self.path))
        if key not in self._children:
            step = f"[{key}]" if isinstance(key, int) else f".{key}" if self.path else key
            self._children[key] = Field(value, self.resource, self.file, self.path + step)
            self._children[key]._root = self._root
        return self._children[key]

    def _spend(self, steps: int, chars: int) -> None:
        if budget := self._root.budget:
            budget.spend(steps + chars // CHARS_PER_STEP, self.file, self.resource)


def add_unique(resources: dict[str, Field], name: str, resource: Field) -> None:
    """Adds `resource` under `name`. Raises UsageError if that name already has a different spec."""
    first = resources.setdefault(name, resource)
    if first["spec"].value != resource["spec"].value:
        resource.fail(f"differs from its definition in {first.file}; give only the one that is in use")
