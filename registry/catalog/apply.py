"""Applies one command to the state. The result is the same on every server.

A command's input was validated before the log. One that conflicts with the state has an error outcome.
A command that this version does not know raises UnknownCommand: skipping it would let servers drift apart, so
the server must halt.
"""

from google.protobuf.unknown_fields import UnknownFieldSet
from msgspec import Struct
from msgspec.structs import replace

from weft.kernel.steps import Steps, run_steps
from weft.pb.catalog.v1.command_pb2 import Command

from ..errors import REFUSALS, CommandRefused, InvalidCommand, ResultCode, UnknownCommand
from . import limits
from .command import REQUEST_ID_BYTES
from .conditions import check_conditions
from .cross_table.history import record_change
from .draft import Draft
from .handlers import run_handler, validate
from .old_logs import relations_as_then, run_as_then
from .request_dedup import CommandResult
from .schema import new_draft
from .settling import apply_time_ms
from .state import State, WatchKey
from .tables.cluster_version import CLUSTER_VERSION, COMMAND_VERSION, ClusterVersion
from .tables.losses import record_receipt
from .tables.makers import record_maker
from .tables.spare_certificates import update_spares


class Applied(Struct, frozen=True):
    """The result of applying a command. `touched` holds the watch keys whose rows changed."""

    state: State
    answer: CommandResult
    touched: frozenset[WatchKey]


def apply(state: State, command: Command, index: int) -> Applied:
    """Applies the command at `index`. Raises UnknownCommand, and nothing else."""
    return run_steps(apply_steps(state, command, index))


def apply_steps(state: State, command: Command, index: int) -> Steps[Applied]:
    """Applies the command at `index`, as a generator that returns the new state and the result.

    A long command, such as a restore, yields about once a millisecond. Raises UnknownCommand.
    """
    check_supported(command)
    if command.version > state[CLUSTER_VERSION].number:
        state = state.replace(slots=state.slots | {CLUSTER_VERSION: ClusterVersion(command.version)})
    now_ms = max(state.time_ms, command.time_ms)
    if earlier := state.answers.get(command.request_id):
        return Applied(state.replace(index=index, time_ms=now_ms), earlier, frozenset())
    code = ResultCode.OK
    message = ""
    value = ""
    try:
        _check_request_id(command)
        check_conditions(state, command.conditions)
        if command.version == COMMAND_VERSION:
            draft = new_draft(state, index, apply_time_ms(state, command))
            value = yield from _run(draft, state, command)
        else:
            draft = Draft(relations_as_then(command.version), state, index, apply_time_ms(state, command))
            value = yield from run_as_then(draft, state, command)
    except CommandRefused as refusal:
        draft = new_draft(state, index, now_ms)
        code = _error_code(refusal)
        message = str(refusal)
    answer = CommandResult(draft.now_ms, index, code, message, value)
    if len(command.request_id) == REQUEST_ID_BYTES:
        draft.update(answers=draft.state.answers.add(command.request_id, _result_for_retries(answer)))
    next_state = yield from draft.finish()
    return Applied(next_state, answer, frozenset(draft.touched))


def _run(draft: Draft, before: State, command: Command) -> Steps[str]:
    value = yield from run_handler(draft, command)
    if command.HasField("author"):
        number = yield from record_change(draft, before, command)
        value = number if command.HasField("apply_entries") else value
    if command.HasField("maker"):
        record_maker(draft, command)
    if command.HasField("receipt"):
        record_receipt(draft, command.receipt)
    update_spares(draft, before)
    return value


def dry_run(state: State, command: Command) -> State:
    """Returns the state that the command would produce now. Raises CommandRefused."""
    validate(command)
    draft = new_draft(state, state.index + 1, max(state.time_ms, command.time_ms))
    run_steps(run_handler(draft, command))
    update_spares(draft, state)
    return draft.state


def raise_if_refused(answer: CommandResult) -> None:
    if answer.code:
        raise REFUSALS[ResultCode(answer.code)](answer.message)


def check_proposal(command: Command) -> None:
    """Raises UnknownCommand or InvalidCommand unless the command may enter a log."""
    check_supported(command)
    validate(command)


def check_supported(command: Command) -> None:
    """Raises UnknownCommand unless this version can apply the command."""
    kind = command.WhichOneof("body")
    if not 1 <= command.version <= COMMAND_VERSION or kind is None or _has_unknown_fields(command, kind):
        raise UnknownCommand(
            f"the log holds a command of version {command.version} ({kind or 'unknown kind'}); "
            f"this server supports up to version {COMMAND_VERSION}: upgrade it to match the other servers"
        )


def _has_unknown_fields(command: Command, kind: str) -> bool:
    return bool(len(UnknownFieldSet(command)) or len(UnknownFieldSet(getattr(command, kind))))


def _result_for_retries(answer: CommandResult) -> CommandResult:
    """Returns the answer to store for retries. A value that is too long becomes a Conflict."""
    if len(answer.value) <= limits.RESULT_VALUE_CHARS_MAX:
        return answer
    message = "this was carried out before, but its results are not kept: read what it has written"
    return replace(answer, code=ResultCode.CONFLICT, message=message, value="")


def _check_request_id(command: Command) -> None:
    if len(command.request_id) != REQUEST_ID_BYTES:
        raise InvalidCommand(f"request_id: must have {REQUEST_ID_BYTES} bytes")


def _error_code(refusal: CommandRefused) -> ResultCode:
    return next(code for code, kind in REFUSALS.items() if isinstance(refusal, kind))
