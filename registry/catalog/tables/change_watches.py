"""Config changes that `weft apply --watch` monitors, and rolls back if they harm calls.

A row holds all that a new leader needs to judge its change.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum, StrEnum
from typing import Any, NamedTuple

from weft.pb.catalog.v1 import change_pb2
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.findings import COUNT_MAX, RolloutFinding

from ...errors import Conflict
from ..columns import Layout
from ..command import Stamp, handles, new_command
from ..draft import Draft, on_delete
from ..table import Table
from .changes import CHANGES, WATCH_CHANGES, Change


class Outcome(StrEnum):
    WATCHING = "watching"
    GOOD = "good"
    UNJUDGED = "unjudged"  # too few calls, or no reports of some
    IN_DOUBT = "in-doubt"  # calls may fail, but the reports do not prove it, or are missing
    UNDONE = "undone"
    STUCK = "stuck"  # calls fail, but the old entries are invalid, or lead to a worse destination
    SUPERSEDED = "superseded"  # a later change has touched one of the entries


class Verdict(NamedTuple):
    """The outcome of monitoring a config change, with its reason and the caller and service concerned.

    `reason` is empty if the watch has `findings`. It names no service, because a reader may lack the right to
    see `source` or `destination`.
    """

    outcome: str = Outcome.WATCHING.value
    reason: str = ""
    source: str = ""
    destination: str = ""


class Baseline(NamedTuple):
    """The call counts from one caller to one service before a monitored config change.

    Each pair of counts may cover another span of time.
    """

    source: str
    destination: str
    calls: int = 0
    failed: int = 0
    answered: int = 0
    rejected: int = 0  # 4xx answers, and refusals by sidecars
    waiting: int = 0  # the calls that had no answer yet at the time of the change
    per_minute: int = 0  # the rate that the successes have kept up to the change
    may_close: bool = False  # the change ends their export, or alters their listener's port, protocol or TLS


class Exposure(IntEnum):
    """Whether clients outside the mesh can cause bad calls on a caller-service pair, and how directly."""

    NONE = 0
    INDIRECT = 1  # the caller may pass their requests on
    DIRECT = 2  # the edge is an ingress gateway's


class Profile(NamedTuple):
    """The usual traffic of one Baseline's caller and service, such as latency, and how to count it."""

    by_called: bool = False  # only the called side reports the calls
    only_admitted: bool = False  # unused; stored rows have it
    exposure: int = 0
    was_open: bool = False  # it had open connections
    counts_redirects: bool = False  # 3xx answers are among its successes
    has_bodies: bool = False
    others_per_minute: int = 0  # the calls that were no successes
    p50_us: int = 0
    p90_us: int = 0
    is_shifted: bool = False  # the change may move calls between this edge and the caller's others
    port_bits: int = 0  # always 1; stored rows have one for each port of the gateway
    measured_s: int = 0  # the span of the baseline's rate; see `lacks_baseline`


class Denial(NamedTuple):
    """A caller-service pair that had calls before a change, and that the change denies wholly or partly."""

    source: str
    destination: str
    is_accepted: bool = False


@dataclass(frozen=True, slots=True)
class ChangeWatch:
    number: int  # of the change
    duration_ms: int
    services: tuple[str, ...] = ()  # the leader needs each instance's reports of calls to these
    baselines: tuple[Baseline, ...] = ()
    denials: tuple[Denial, ...] = ()
    verdict: Verdict = Verdict()  # noqa: RUF009 - a tuple is immutable
    profiles: tuple[Profile, ...] = ()
    called: tuple[str, ...] = ()  # the change touches all callers of these, also new ones
    blind: tuple[str, ...] = ()  # touched services with a proxy that reports no calls
    undoes_doubt: bool = False
    undoes_slower: bool = False
    findings: tuple[RolloutFinding, ...] = ()  # the grounds of the verdict

    @property
    def runs(self) -> bool:
        return self.verdict.outcome == Outcome.WATCHING


CHANGE_WATCHES = Table(
    Layout("change_watch", ChangeWatch, rows_max=8),
    place=85,
    key=("number",),
    watches=lambda _: (WATCH_CHANGES,),
)
RUNNING_WATCHES = CHANGE_WATCHES.index("number", where="runs")


def end_watch(stamp: Stamp, ending: change_pb2.EndWatch) -> Command:
    command = new_command(stamp)
    command.end_watch.CopyFrom(ending)
    return command


@handles("end_watch")
def apply_end_watch(draft: Draft, command: change_pb2.EndWatch) -> str:
    row = draft.state[CHANGE_WATCHES].get((command.number,))
    # An undo may make things worse, and the destination of one that was not possible may return.
    is_revised = row is not None and {row.verdict.outcome, command.outcome} == {Outcome.UNDONE, Outcome.STUCK}
    if row is None or not (row.runs or is_revised):
        raise Conflict(f"the watch of change {command.number} has ended")
    verdict = Verdict(command.outcome, command.reason, command.source, command.destination)
    findings = (
        RolloutFinding(*(getattr(finding, name) for name in RolloutFinding._fields))
        for finding in command.findings
    )
    store_verdict(draft, row, verdict, tuple(findings))
    return ""


def store_verdict(
    draft: Draft, row: ChangeWatch, verdict: Verdict, findings: tuple[RolloutFinding, ...] = ()
) -> None:
    ended = ChangeWatch(row.number, row.duration_ms, verdict=verdict, blind=row.blind, findings=findings)
    draft.put(CHANGE_WATCHES, ended)


@on_delete(CHANGES)
def _delete_with_change(draft: Draft, row: Change) -> None:
    draft.delete_key(CHANGE_WATCHES, row.number)


def verdict_to_pb(
    number: int, verdict: Verdict, findings: Iterable[RolloutFinding] = ()
) -> change_pb2.EndWatch:
    return change_pb2.EndWatch(number=number, findings=map(_finding_to_pb, findings), **verdict._asdict())


def _finding_to_pb(finding: RolloutFinding) -> change_pb2.EndWatch.Finding:
    """Forged reports can make a count negative or absurd, which must not keep the watch from ending."""
    counts: dict[str, Any] = {
        name: max(0, min(value, COUNT_MAX)) for name, value in finding._asdict().items() if type(value) is int
    }
    return change_pb2.EndWatch.Finding(**finding._asdict() | counts)


def watch_to_pb(row: ChangeWatch) -> change_pb2.ChangeWatch:
    return change_pb2.ChangeWatch(
        duration_ms=row.duration_ms,
        services=row.services,
        baselines=(change_pb2.ChangeWatch.Baseline(**baseline._asdict()) for baseline in row.baselines),
        denials=(change_pb2.ChangeWatch.Denial(**denial._asdict()) for denial in row.denials),
        profiles=(change_pb2.ChangeWatch.Profile(**profile._asdict()) for profile in row.profiles),
        called=row.called,
        blind=row.blind,
        undoes_doubt=row.undoes_doubt,
        undoes_slower=row.undoes_slower,
    )


def watch_from_pb(number: int, row: change_pb2.ChangeWatch) -> ChangeWatch:
    return ChangeWatch(
        number,
        row.duration_ms,
        tuple(row.services),
        tuple(
            Baseline(*(getattr(baseline, name) for name in Baseline._fields)) for baseline in row.baselines
        ),
        tuple(Denial(denial.source, denial.destination, denial.is_accepted) for denial in row.denials),
        profiles=tuple(
            Profile(*(getattr(profile, name) for name in Profile._fields)) for profile in row.profiles
        ),
        called=tuple(row.called),
        blind=tuple(row.blind),
        undoes_doubt=row.undoes_doubt,
        undoes_slower=row.undoes_slower,
    )
