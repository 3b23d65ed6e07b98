"""Runs a request that reads and then writes as if nothing happened in between.

An attempt collects the rows on which it relies, and its command carries them as conditions. If one of them
has changed, the log refuses the command, and the request runs again on the newer state.

Once a command has taken effect, so has the request. The commands that complete it carry only what was relied
on since, so a token can delete itself and then revoke what it had obtained.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from msgspec import Struct

from weft.pb.catalog.v1.command_pb2 import Condition

from ..catalog.conditions import AnyTable, unchanged
from ..catalog.state import State
from ..errors import Outdated, RetryLater
from .audit_context import clear_audited_command

ATTEMPTS_MAX = 100
"""An attempt fails only because another write has succeeded, so this many can contend for one row."""


class Attempt(Struct):
    """`state` is that of the attempt's start or of its last command, and None once it has ended."""

    state: State | None
    conditions: list[Condition]


ATTEMPT: ContextVar[Attempt | None] = ContextVar("attempt", default=None)


async def run_attempts[T](view: Callable[[], State], work: Callable[[], Awaitable[T]]) -> T:
    """Runs `work` until none of its commands is outdated. Raises RetryLater, and the errors of `work`."""
    for _ in range(ATTEMPTS_MAX):
        attempt = Attempt(view(), [])
        before = ATTEMPT.set(attempt)
        try:
            return await work()
        except Outdated:
            clear_audited_command()
        finally:
            ATTEMPT.reset(before)
            attempt.state = None  # a task that `work` has started still sees the attempt
            attempt.conditions.clear()
    raise RetryLater(f"other writes came first {ATTEMPTS_MAX} times; try again")


def rely_on(table: AnyTable, *key: str) -> None:
    """Lets the next command take effect only if this row is as the attempt has found it."""
    attempt = ATTEMPT.get()
    if attempt and attempt.state:
        attempt.conditions.append(unchanged(attempt.state, table, *key))


def rely_on_rights(conditions: Iterable[Condition]) -> None:
    """Lets the next command take effect only under the `conditions` of a caller."""
    attempt = ATTEMPT.get()
    if attempt and attempt.state:
        attempt.conditions.extend(conditions)


@contextmanager
def preparing() -> Iterator[None]:
    """Keeps the conditions from commands that only prepare the one with which the request takes effect."""
    before = ATTEMPT.set(None)
    try:
        yield
    finally:
        ATTEMPT.reset(before)
