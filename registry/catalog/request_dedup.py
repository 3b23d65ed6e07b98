"""Outcomes of recent commands, so that a retry is answered and not applied again.

Outcomes are grouped into generations of consecutive log indexes. Only the newest generation is a tree. Older
ones never change and are dropped whole, so a command costs one insertion into a small tree and no removal.
The index alone decides the generation, so a restored server forgets the same outcomes as the others.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby
from typing import NamedTuple

from msgspec import Struct, field

from weft.kernel.steps import Steps

from . import limits
from .tree import Tree


class CommandResult(Struct, frozen=True):
    time_ms: int
    index: int
    code: int
    message: str
    value: str


class _Generation(NamedTuple):
    last_ms: int
    by_id: Mapping[bytes, CommandResult]


class ResultCache(Struct, frozen=True):
    """An immutable map from request id to outcome."""

    newest: Tree[CommandResult] = field(default_factory=Tree)  # by request id
    last: CommandResult | None = None  # the newest outcome
    older: tuple[_Generation, ...] = ()  # the oldest first

    @classmethod
    def load(cls, items: Iterable[tuple[bytes, CommandResult]]) -> Steps[ResultCache]:
        """Rebuilds the map from the output of `items`. Yields after each generation (1 to 2 ms of work)."""
        answers = cls()
        for _, group in groupby(items, lambda item: _generation_of(item[1])):
            outcomes = list(group)
            last = max((row for _, row in outcomes), key=lambda row: row.index)
            newest = Tree.load(((request_id,), row) for request_id, row in outcomes)
            answers = cls(newest, last, answers._frozen_generations())
            yield
        return answers

    def __len__(self) -> int:
        return len(self.newest) + sum(len(generation.by_id) for generation in self.older)

    def get(self, request_id: bytes) -> CommandResult | None:
        if outcome := self.newest.get((request_id,)):
            return outcome
        for generation in self.older:
            if outcome := generation.by_id.get(request_id):
                return outcome
        return None

    def add(self, request_id: bytes, answer: CommandResult) -> ResultCache:
        key = (request_id,)
        if self.last and _generation_of(self.last) == _generation_of(answer):
            return ResultCache(self.newest.put(key, answer), answer, self.older)
        cutoff_ms = answer.time_ms - limits.RESULT_TTL_MS
        recent = tuple(
            generation for generation in self._frozen_generations() if generation.last_ms > cutoff_ms
        )
        newest = Tree[CommandResult]().put(key, answer)
        return ResultCache(newest, answer, recent[-limits.RESULT_GENERATIONS_MAX :])

    def _frozen_generations(self) -> tuple[_Generation, ...]:
        if not self.last:
            return self.older
        by_id = {request_id: row for (request_id,), row in self.newest.items()}
        return *self.older, _Generation(self.last.time_ms, by_id)

    def items(self) -> Iterator[tuple[bytes, CommandResult]]:
        """Yields the outcomes sorted by generation, then by request id."""
        for generation in self.older:
            yield from generation.by_id.items()
        for (request_id,), row in self.newest.items():
            yield request_id, row


def _generation_of(answer: CommandResult) -> int:
    return answer.index // limits.RESULTS_PER_GENERATION
