"""Limits the work of one translation, because even a small input can expand enormously.

Work is counted in steps. One step stands for about a microsecond of CPU time, or for 64 characters of text.
Callers charge the budget before they expand references, lists or rules.
"""

from collections.abc import Iterator
from typing import Any

from weft.kernel.errors import UsageError

STEPS_MIN = 1_000_000  # every input gets at least this budget
# Extra budget per input character. 256 services that all call each other, with limits, need 24.
STEPS_PER_CHAR = 50
STEPS_MAX = 100_000_000
CHARS_PER_STEP = 64
DEPTH_MAX = 100  # limits the nesting of lists and objects, because the readers recurse


class Budget:
    def __init__(self, input_chars: int | None = None) -> None:
        """Sets the limit on a translation's work in proportion to the input's size, `input_chars`.

        None gives the largest limit. That suits input from a registry, because a registry already limits its
        data.
        """
        earned = STEPS_MAX if input_chars is None else STEPS_MIN + STEPS_PER_CHAR * input_chars
        self._steps = self._left = min(earned, STEPS_MAX)

    def spend(self, steps: int, *place: str) -> None:
        """Deducts `steps` from the work budget, and raises UsageError once the budget is exceeded.

        `place` is the file and the resource that the error names.
        """
        self._left -= steps
        if self._left < 0:
            raise UsageError(
                f"{': '.join(part[:100] for part in place if part)}: references, lists or rules expand to "
                f"more than {self._steps} steps; shorten the lists, or migrate the mesh in parts"
            )

    def spend_on(self, value: Any, steps_each: int, *place: str) -> None:
        """Charges for every element and string nested in `value`. Raises UsageError, RecursionError."""
        level = [value]
        for _ in range(DEPTH_MAX + 1):
            nested = [item for item in level if isinstance(item, dict | list)]
            self.spend(steps_each * sum(map(len, nested)), *place)
            keys = (key for container in nested if isinstance(container, dict) for key in container)
            chars = sum(len(item) for item in (*level, *keys) if isinstance(item, str))
            self.spend(chars // CHARS_PER_STEP, *place)
            if not (level := list(child_values(nested))):
                return
        raise RecursionError


def child_values(values: list[Any]) -> Iterator[Any]:
    for value in values:
        if isinstance(value, dict | list):
            yield from value.values() if isinstance(value, dict) else value
