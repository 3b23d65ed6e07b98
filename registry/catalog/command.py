"""The parts that all commands share. The proposer supplies the time and all random ids.

A retry of a write carries the same `Stamp`. It then gets the first answer and is not applied again.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from weft.kernel.steps import Steps
from weft.pb.catalog.v1.command_pb2 import Command

from .draft import Draft
from .tables.cluster_version import COMMAND_VERSION

REQUEST_ID_BYTES = 16


class Stamp(NamedTuple):
    """Identifies one write: the proposer's time in Unix ms, and 16 random bytes."""

    time_ms: int
    request_id: bytes


Builder = Callable[[Stamp], Command]


def new_command(stamp: Stamp) -> Command:
    return Command(version=COMMAND_VERSION, time_ms=stamp.time_ms, request_id=stamp.request_id)


Apply = Callable[[Draft, Any], str | Steps[str]]


@dataclass(frozen=True, slots=True)
class Handler:
    """The function that applies one kind of command. `kind` names a field of `Command.body`."""

    kind: str
    run: Apply


def handles(kind: str) -> Callable[[Apply], Handler]:
    """Returns a decorator that declares a function as the handler of the log commands of this kind.

    The decorated function changes the draft and returns the answer's value, or raises CommandRefused if the
    command conflicts with the state. Long work is a generator that yields about once a millisecond.
    """
    return partial(Handler, kind)


@dataclass(frozen=True, slots=True)
class Validator:
    """The function that checks the input of one kind of command, before the command enters the log."""

    kind: str
    run: Callable[[Any], None]


def validates(kind: str) -> Callable[[Callable[[Any], None]], Validator]:
    """Returns a decorator that declares a function as the validator of the commands of this kind.

    It sees no state, and raises InvalidCommand. Only the proposer runs it, so the handler relies on it.
    """
    return partial(Validator, kind)
