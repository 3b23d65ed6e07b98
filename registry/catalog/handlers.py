"""Finds the validator or the handler of a command, and runs it."""

from weft.kernel.steps import Steps
from weft.pb.catalog.v1.command_pb2 import Command

from .draft import Draft
from .expiry import apply_expire
from .restore import apply_restore
from .schema import HANDLERS, VALIDATORS
from .settling import apply_settle_time

_RUN = {handler.kind: handler.run for handler in (*HANDLERS, apply_expire, apply_restore, apply_settle_time)}
_VALIDATE = {validator.kind: validator.run for validator in VALIDATORS}


def validate(command: Command) -> None:
    """Raises InvalidCommand if the command's input is wrong, whatever the state."""
    kind = str(command.WhichOneof("body"))
    if run := _VALIDATE.get(kind):
        run(getattr(command, kind))


def run_handler(draft: Draft, command: Command) -> Steps[str]:
    """Returns the answer's value. Raises CommandRefused."""
    kind = str(command.WhichOneof("body"))
    done = _RUN[kind](draft, getattr(command, kind))
    return done if isinstance(done, str) else (yield from done)
