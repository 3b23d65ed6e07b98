"""The SettleTime command: it deletes expired rows by the "settled time" of `tables/log_time.py`.

It is the only command that may set the log's time back.
"""

from dataclasses import replace

from weft.kernel.steps import Steps
from weft.pb.catalog.v1 import command_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from .command import Stamp, handles, new_command
from .cross_table.future_rows import clamp_timers, clamp_token_times
from .draft import Draft
from .expiry import delete_expired
from .state import State
from .tables.authority import read_authority
from .tables.leaves import LEAVES_BY_EXPIRY
from .tables.log_time import LOG_TIME, LogTime, Settled, is_ahead


def settle_time(stamp: Stamp, ran_ms: int, expected_index: int) -> Command:
    """Builds a SettleTime command. Its result is "more" if expired rows may remain. `ran_ms` is how long the
    servers have run since the LogTime row was written at `expected_index`."""
    command = new_command(stamp)
    command.settle_time.CopyFrom(command_pb2.SettleTime(ran_ms=ran_ms, expected_index=expected_index))
    return command


def apply_time_ms(state: State, command: Command) -> int:
    """Returns the time at which the command applies. Only SettleTime can go back before the state's time."""
    if command.HasField("settle_time") and is_ahead(state.time_ms, command.time_ms):
        return command.time_ms
    return max(state.time_ms, command.time_ms)


def log_time_after(state: State, ran_ms: int, now_ms: int) -> LogTime:
    """Returns the LogTime row after the servers have run for another `ran_ms`."""
    row = state[LOG_TIME] or LogTime(0, now_ms, Settled(now_ms), Settled(now_ms))
    return row.advance(ran_ms, now_ms, read_authority(state).rows.settings.leaf_ttl_ms)


@handles("settle_time")
def apply_settle_time(draft: Draft, command: command_pb2.SettleTime) -> Steps[str]:
    old = draft.state[LOG_TIME]
    now_ms = draft.now_ms
    ran_ms = max(0, command.ran_ms) if old and old.index == command.expected_index else 0
    row = replace(log_time_after(draft.state, ran_ms, now_ms), index=draft.index)
    # Correct future timestamps if the clock went back. Do so too if there is no LogTime row, because the
    # state may then come from an old snapshot of unknown age.
    if old is None or is_ahead(max(old.time_ms, draft.state.time_ms), now_ms):
        row = replace(row, void_until_ms=_future_leaf_expiry_ms(draft))
        yield from clamp_timers(draft)
        # A clock behind the settled time is probably wrong, so it must not shorten tokens.
        if old is None or not is_ahead(old.tokens.time_ms, now_ms):
            yield from clamp_token_times(draft)
    draft.put_single(LOG_TIME, row)
    return delete_expired(draft, row)


def _future_leaf_expiry_ms(draft: Draft) -> int:
    last = draft.state[LEAVES_BY_EXPIRY].last()
    longest_ms = draft.now_ms + read_authority(draft.state).rows.settings.leaf_ttl_ms
    return last[0] if last and is_ahead(last[0], longest_ms) else 0
