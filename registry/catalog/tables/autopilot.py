"""Autopilot's settings: when the leader removes dead servers."""

from dataclasses import dataclass, replace

from weft.pb.catalog.v1 import command_pb2, state_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...errors import Conflict
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft
from ..rows import NO_INDEXES, Indexes, indexes_from_pb, indexes_to_pb
from ..rules import refuse_unless
from ..state import State, WatchKey
from ..table import Single

OPERATOR_DURATION_MS_MAX = 24 * 60 * 60 * 1000
"""The upper limit for autopilot's durations: one day. A longer health threshold would be useless."""

MEMBERS_MAX = 15
TRAILING_LOGS_MAX = 1_000_000


@dataclass(frozen=True, slots=True)
class AutopilotConfig:
    """Autopilot's settings. Names and defaults are Consul's, except that Consul's `min_quorum` is 0."""

    cleanup_dead_servers: bool = True
    last_contact_threshold_ms: int = 200  # a server that is silent for longer is unhealthy
    max_trailing_logs: int = 250  # a server that lags by more Raft log entries is unhealthy
    min_quorum: int = 3  # clean-up leaves at least this many voters
    server_stabilization_ms: int = 10_000
    indexes: Indexes = NO_INDEXES


AUTOPILOT_DEFAULT = AutopilotConfig()
AUTOPILOT = Single(Layout("autopilot", AutopilotConfig), place=24, default=AUTOPILOT_DEFAULT)
WATCH_AUTOPILOT: WatchKey = ("autopilot",)


def configure_autopilot(
    stamp: Stamp, settings: AutopilotConfig, expected_index: int | None = None
) -> Command:
    """Builds the command that stores autopilot's settings. It fails with Conflict if `expected_index` is
    given and stale. The default settings have index 0."""
    unset = expected_index == 0
    command = new_command(stamp)
    command.configure_autopilot.CopyFrom(
        command_pb2.ConfigureAutopilot(
            settings=autopilot_to_pb(settings), expected_index=expected_index or 0, if_unset=unset
        )
    )
    return command


@validates("configure_autopilot")
def _validate_settings(command: command_pb2.ConfigureAutopilot) -> None:
    row = autopilot_from_pb(command.settings)
    refuse_unless(row.min_quorum <= MEMBERS_MAX, f"MinQuorum: use 0 to {MEMBERS_MAX}")
    refuse_unless(
        1 <= row.max_trailing_logs <= TRAILING_LOGS_MAX, f"MaxTrailingLogs: use 1 to {TRAILING_LOGS_MAX}"
    )
    for name, value_ms in (
        ("LastContactThreshold", row.last_contact_threshold_ms),
        ("ServerStabilizationTime", row.server_stabilization_ms),
    ):
        refuse_unless(1 <= value_ms <= OPERATOR_DURATION_MS_MAX, f"{name}: use 1ms to 24h")


@handles("configure_autopilot")
def _apply_configure_autopilot(draft: Draft, command: command_pb2.ConfigureAutopilot) -> str:
    row = autopilot_from_pb(command.settings)
    old = draft.state[AUTOPILOT]
    check_autopilot_index(draft.state, command)
    if replace(row, indexes=old.indexes) != old or not old.indexes.create:
        draft.put_single(AUTOPILOT, draft.with_log_indexes(row, old))
        draft.touched.add(WATCH_AUTOPILOT)
    return ""


def check_autopilot_index(state: State, command: command_pb2.ConfigureAutopilot) -> None:
    modified = state[AUTOPILOT].indexes.modify
    if command.if_unset and modified:
        raise Conflict(f"was set at index {modified}; read it again")
    if command.expected_index and command.expected_index != modified:
        raise Conflict(f"changed at index {modified}, after {command.expected_index}; read it again")


def autopilot_to_pb(row: AutopilotConfig) -> state_pb2.Autopilot:
    return state_pb2.Autopilot(
        cleanup_dead_servers=row.cleanup_dead_servers,
        last_contact_threshold_ms=row.last_contact_threshold_ms,
        max_trailing_logs=row.max_trailing_logs,
        min_quorum=row.min_quorum,
        server_stabilization_ms=row.server_stabilization_ms,
        indexes=indexes_to_pb(row.indexes),
    )


def autopilot_from_pb(row: state_pb2.Autopilot) -> AutopilotConfig:
    return AutopilotConfig(
        cleanup_dead_servers=row.cleanup_dead_servers,
        last_contact_threshold_ms=row.last_contact_threshold_ms,
        max_trailing_logs=row.max_trailing_logs,
        min_quorum=row.min_quorum,
        server_stabilization_ms=row.server_stabilization_ms,
        indexes=indexes_from_pb(row.indexes),
    )
