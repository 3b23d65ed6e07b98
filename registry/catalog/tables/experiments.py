"""Fault injection experiments.

An experiment is a fault rule, as in a service-faults config entry, with an end time. Sidecars stop at that
time even without the registry. Sidecars do not receive ended experiments.
"""

from collections.abc import Iterable
from dataclasses import dataclass

import orjson

from weft.pb.catalog.v1 import experiment_pb2
from weft.pb.catalog.v1.command_pb2 import Command

from ...config_entries.errors import InvalidEntry
from ...config_entries.inbound import FaultRule
from ...config_entries.schema import canonical_json, read, to_document
from ...config_entries.stop_conditions import parse
from ...errors import Conflict, InvalidCommand
from .. import rules
from ..columns import Layout
from ..command import Stamp, handles, new_command, validates
from ..draft import Draft
from ..rows import NO_INDEXES, Indexes, with_values
from ..rules import refuse_unless
from ..state import State, WatchKey
from ..table import Expiry, Table, Watch

EXPERIMENTS_MAX = 256
"""The most stored experiments, including ended ones. The next limit, on running experiments per service,
leaves room in a sidecar for the fault rules of the service-faults config entry."""

EXPERIMENTS_PER_SERVICE_MAX = 32
EXPERIMENT_MS_MAX = 24 * 60 * 60 * 1000
"""The longest experiment: one day. A longer fault belongs in a service-faults config entry."""

RETENTION_MS = 60 * 60 * 1000
"""How long an ended experiment stays visible."""

REASON_CHARS_MAX = 256
CONDITIONS_MAX = 8


@dataclass(frozen=True, slots=True)
class Experiment:
    name: str
    service: str
    fault: bytes  # a FaultRule as canonical JSON, including its EndsAt
    ends_ms: int  # Unix time; sidecars enforce it themselves
    started_ms: int = 0
    stop_if: tuple[str, ...] = ()
    owner: str = ""  # the accessor id of the token that started the experiment
    ended_ms: int = 0  # 0 while the experiment runs
    reason: str = ""  # why it ended
    indexes: Indexes = NO_INDEXES

    @property
    def runs(self) -> bool:
        """True until a command ends the experiment, even if `ends_ms` has passed."""
        return not self.ended_ms


EXPERIMENTS: Table[Experiment] = Table(
    Layout("experiment", Experiment, unshared=("name", "fault")),
    place=15,
    key=("name",),
    watches=lambda row: (WATCH_EXPERIMENTS, watch_experiments_on(row.service)),
)
EXPERIMENTS_BY_SERVICE = EXPERIMENTS.index("service", "name")
EXPERIMENTS_BY_END = EXPERIMENTS.index("ended_ms", "name", where="ended_ms")
_EXPIRY = Expiry(EXPERIMENTS, EXPERIMENTS_BY_END, RETENTION_MS, is_batched=False)

WATCH_EXPERIMENTS: WatchKey = ("experiments",)
watch_experiments_on: Watch = Watch("experiments-on", EXPERIMENTS_BY_SERVICE)


def running_experiments(state: State, service: str) -> list[Experiment]:
    return [row for row in state[EXPERIMENTS_BY_SERVICE].prefix((service,)) if row.runs]


def decode_fault(fault: bytes) -> FaultRule:
    """Parses `Experiment.fault`. Raises InvalidEntry."""
    try:
        raw = orjson.loads(fault)
    except orjson.JSONDecodeError as error:
        raise InvalidEntry("", str(error)) from None
    return read(FaultRule, raw, "")


def encode_fault(rule: FaultRule) -> bytes:
    """Returns the fault rule as canonical JSON, so that equal rules give equal bytes."""
    return canonical_json(to_document(rule))


# Commands


def start_experiment(stamp: Stamp, row: Experiment) -> Command:
    """Builds the command that starts an experiment. It fails with Conflict if one of that name is running."""
    command = new_command(stamp)
    command.start_experiment.experiment.CopyFrom(
        experiment_pb2.Experiment(
            name=row.name, service=row.service, fault=row.fault, stop_if=row.stop_if, owner=row.owner
        )
    )
    return command


def end_experiments(stamp: Stamp, endings: Iterable[tuple[str, int]], reason: str) -> Command:
    """Builds the command that ends experiments. Its result lists the names of those that it ended. Each item
    of `endings` is (name, expected create index). The index 0 matches any."""
    command = new_command(stamp)
    command.end_experiments.reason = reason
    for name, index in endings:
        command.end_experiments.endings.add(name=name, expected_index=index)
    return command


@validates("start_experiment")
def _validate_start(command: experiment_pb2.StartExperiment) -> None:
    row = command.experiment
    rule = decode_fault(row.fault)
    rules.check_name("Name", row.name)
    rules.check_name("Service", row.service)
    refuse_unless(encode_fault(rule) == row.fault, "Fault: is not in its canonical form")
    refuse_unless(rule.name == row.name, "Fault: has another name than the experiment")
    refuse_unless(len(row.stop_if) <= CONDITIONS_MAX, f"StopIf: {CONDITIONS_MAX} conditions at most")
    for at, condition in enumerate(row.stop_if):
        parse(condition, f"StopIf[{at}]")


@handles("start_experiment")
def _apply_start_experiment(draft: Draft, command: experiment_pb2.StartExperiment) -> str:
    message = command.experiment
    rule = decode_fault(message.fault)
    row = Experiment(
        message.name,
        message.service,
        message.fault,
        rule.ends_unix_ms,
        draft.now_ms,
        tuple(message.stop_if),
        message.owner,
    )
    _check_duration(row)
    _evict_ended(draft, row)
    draft.put(EXPERIMENTS, row)
    return ""


def _check_duration(row: Experiment) -> None:
    minimum = row.started_ms
    maximum = row.started_ms + EXPERIMENT_MS_MAX
    refuse_unless(minimum < row.ends_ms, "Duration: too short; the experiment would be over before it starts")
    refuse_unless(
        row.ends_ms <= maximum,
        f"Duration: an experiment ends by itself within {EXPERIMENT_MS_MAX // 3_600_000} hours",
    )


def _evict_ended(draft: Draft, row: Experiment) -> None:
    """Deletes an ended experiment of the same name, or the oldest ended one if the table is full."""
    old = draft.state[EXPERIMENTS].get((row.name,))
    if old is not None and old.runs:
        raise Conflict(f"an experiment {row.name!r} runs already: stop it, or choose another name")
    if old is not None:
        draft.delete(EXPERIMENTS, old)
    if len(running_experiments(draft.state, row.service)) >= EXPERIMENTS_PER_SERVICE_MAX:
        raise InvalidCommand(f"{EXPERIMENTS_PER_SERVICE_MAX} experiments run on {row.service}: end some")
    if len(draft.state[EXPERIMENTS]) < EXPERIMENTS_MAX:
        return
    ended = [experiment for experiment in draft.state[EXPERIMENTS].values() if not experiment.runs]
    if not ended:
        raise InvalidCommand(f"{EXPERIMENTS_MAX} experiments run: end some")
    draft.delete(EXPERIMENTS, min(ended, key=lambda experiment: (experiment.ended_ms, experiment.name)))


@validates("end_experiments")
def _validate_end(command: experiment_pb2.EndExperiments) -> None:
    rules.check_length("Reason", command.reason, REASON_CHARS_MAX)


@handles("end_experiments")
def _apply_end_experiments(draft: Draft, command: experiment_pb2.EndExperiments) -> str:
    ended = []
    for ending in command.endings:
        row = draft.state[EXPERIMENTS].get((ending.name,))
        if row is None or not row.runs or ending.expected_index not in (0, row.indexes.create):
            continue
        draft.put(EXPERIMENTS, with_values(row, ended_ms=draft.now_ms, reason=command.reason), force=True)
        ended.append(row.name)
    return ",".join(ended)
