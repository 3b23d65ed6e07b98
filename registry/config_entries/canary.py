"""service-canary: a new version gets a growing share of a service's calls while it does well.

Only the registry writes the entry's status. It ignores the status that a client sends.
"""

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Annotated, ClassVar

from weft.kernel.timestamps import rfc3339
from weft.protocol.automatic_steps import STUCK, step_timeout_s
from weft.protocol.findings import COUNT_MAX, RolloutFinding

from . import checks
from .affects import NO_PROXY
from .entry import Entry
from .fields import (
    ITEMS_MAX,
    duration,
    flag,
    integer,
    nested,
    number,
    numbers,
    objects,
    opaque,
    optional_number,
    text,
    texts,
)
from .matching import HashPolicy
from .routing import ServiceSplitter
from .schema import refuse_unless, to_document
from .stop_conditions import Condition, parse

WEEK_MS = 7 * 24 * 60 * 60 * 1000
INTERVAL_MS_MIN = 1000  # measurements come once a second
P99_MS_MAX = 10_000  # sidecars cannot measure a higher latency
STEPS_MAX = 32
REASON_CHARS_MAX = 512
HISTORY_MAX = 64  # the newest events are kept; enough for two per step
FINDINGS_MAX = 8  # of one event
INDEX_MAX = 2**63 - 1
MIN_REQUESTS = 100  # with fewer, a single failure would exceed an error limit of 1 %
ERROR_PERCENT = 1.0
"""The default error limit of a canary with NoCompare."""

VERSION_KEY = "version"  # in an instance's metadata
NO_VERSION = "(no version)"

CONDITIONS_MAX = 8
RUNNING = "running"
PAUSED = "paused"
PROMOTED = "promoted"
ROLLED_BACK = "rolled-back"
ABORTED = "aborted"
ENDED = "ended"
PHASES = (RUNNING, PAUSED, PROMOTED, ROLLED_BACK, ABORTED, ENDED)
ACTIVE = (RUNNING, PAUSED)


@dataclass(frozen=True, slots=True, kw_only=True)
class CanaryFinding:
    """The fields mean the same as in the findings of a watch."""

    kind: str = text("Kind", "What was counted, such as `failed`, `rejected` or `slow`.")
    doubt: str = text("Doubt", "Why it does not prove harm, such as `one-side`. Empty if it does.")
    operation: str = text(
        "Operation", "The method, route or path. Empty for all calls.", maximum=REASON_CHARS_MAX
    )
    bad: int = integer("Bad", "The bad calls of the new version.", 0, COUNT_MAX)
    calls: int = integer("Calls", "All calls of the new version.", 0, COUNT_MAX)
    old_bad: int = integer("OldBad", "The bad calls of the old version.", 0, COUNT_MAX)
    old_calls: int = integer("OldCalls", "All calls of the old version.", 0, COUNT_MAX)

    @classmethod
    def of(cls, finding: RolloutFinding) -> CanaryFinding:
        """Forged reports can make a count negative or absurd, which must not keep the canary from ending."""
        names = "bad", "calls", "old_bad", "old_calls"
        counts = {name: max(0, min(getattr(finding, name), COUNT_MAX)) for name in names}
        operation = finding.operation[:REASON_CHARS_MAX]
        return cls(kind=str(finding.kind), doubt=str(finding.doubt), operation=operation, **counts)

    @property
    def finding(self) -> RolloutFinding:
        return RolloutFinding(**asdict(self))


@dataclass(frozen=True, slots=True, kw_only=True)
class CanaryEvent:
    at: str = text("Time", "Time of the event, in RFC 3339.")
    event: str = text("Event", "What the canary did.")
    weight: float = number("Weight", "The new version's percentage after the event.", 0, 100)
    reason: str = text("Reason", "The reason for the event.", maximum=512)
    findings: tuple[CanaryFinding, ...] = objects(
        "Findings", CanaryFinding, "The leader's reason as data.", maximum=FINDINGS_MAX
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class CanaryBaseline:
    """The old version's good and bad calls for one measure, such as errors or p99."""

    measure: str = text("Measure", "The measure by which a call counts as bad.")
    seconds: float = number("Seconds", "For latency: a bad call took longer than this.", 0, 3600)
    counts: tuple[float, ...] = numbers(
        "Counts",
        "Good calls; then bad calls as confirmed, as callers report and as instances report. "
        "For a method or a route: good, failed, rejected and unanswered calls.",
        0,
        1e30,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class CanaryStatus:
    phase: str = text("Phase", "The current phase.", choices=PHASES)
    step: int = integer("Step", "Number of steps taken.", 0, STEPS_MAX)
    since: str = text("Since", "When the step or the phase began, RFC 3339.")
    splitter_index: int = integer(
        "SplitterIndex", "ModifyIndex of the splitter as the canary wrote it.", 0, INDEX_MAX
    )
    before: Mapping[str, object] = opaque("Before", "The original splitter. Empty if there was none.")
    history: tuple[CanaryEvent, ...] = objects(
        "History", CanaryEvent, "Events, oldest first.", maximum=HISTORY_MAX
    )
    baseline: tuple[CanaryBaseline, ...] = objects(
        "Baseline", CanaryBaseline, "The old version's last window, for the next leader."
    )
    losers: tuple[str, ...] = texts(
        "Losers",
        f"The versions that get calls only if no other can serve, which may be `{NO_VERSION}`.",
    )
    rejected: tuple[str, ...] = texts(
        "Rejected", "The versions that were rolled back. Of the losers, they come last."
    )


def _is_in_hundredths(value: float) -> bool:
    return abs(value * 100 - round(value * 100)) < 1e-6


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceCanary(Entry):
    """Shifts a service's traffic to a new version in steps. The leader rolls the traffic back if that
    version fails. Writing the entry starts the canary; see docs/guides/canaries.md."""

    KIND: ClassVar[str] = "service-canary"
    IS_OF_SERVICE: ClassVar[bool] = True
    IS_TASK: ClassVar[bool] = True

    version: Annotated[str, NO_PROXY] = text(
        "Version", "The new instances have this `version` in their metadata."
    )
    subset: Annotated[str, NO_PROXY] = text(
        "ServiceSubset", "In place of Version: the subset of the new instances.", check=checks.subset_name
    )
    stable: Annotated[str, NO_PROXY] = text(
        "StableSubset",
        "With ServiceSubset: the current one. Defaults to the subset that the splitter sends calls to, "
        "else the resolver's DefaultSubset.",
        check=checks.subset_name,
    )
    steps: Annotated[tuple[float, ...], NO_PROXY] = numbers(
        "Steps", "The new version's percentage at each step. Values must rise, in multiples of 0.01.", 0, 100
    )
    interval_ms: Annotated[int, NO_PROXY] = duration(
        "Interval", "How long each step is watched; at least 1s.", WEEK_MS
    )
    max_error_percent: Annotated[float | None, NO_PROXY] = optional_number(
        "MaxErrorPercent", "Highest error rate allowed. Replaces the comparison of failures.", 0, 100
    )
    max_4xx_percent: Annotated[float | None, NO_PROXY] = optional_number(
        "Max4xxPercent", "Highest share of 4xx allowed. Replaces their comparison.", 0, 100
    )
    max_p99_ms: Annotated[int, NO_PROXY] = duration(
        "MaxP99", "Highest p99 latency allowed. Replaces the comparison of latency.", P99_MS_MAX
    )
    no_compare: Annotated[bool, NO_PROXY] = flag(
        "NoCompare", "Do not compare with the old version. MaxErrorPercent then defaults to 1."
    )
    stop_if: Annotated[tuple[str, ...], NO_PROXY] = texts(
        "StopIf", "Conditions that roll back, such as `web error-rate>1%`.", maximum=CONDITIONS_MAX
    )
    min_requests: Annotated[int, NO_PROXY] = integer(
        "MinRequests",
        "Good calls that the new version must answer before a step passes.",
        1,
        1_000_000,
        default=MIN_REQUESTS,
    )
    patience_ms: Annotated[int, NO_PROXY] = duration(
        "Patience",
        "Time limit for a step to pass. At least 2 intervals; by default 10, and up to 100 if calls are few. "
        "It also replaces the 15 minutes for which a Version's first instance is awaited.",
        WEEK_MS,
    )
    sticky: Annotated[tuple[HashPolicy, ...], NO_PROXY] = objects(
        "Sticky", HashPolicy, "Keeps a user on one version. Applies if the splitter has no Sticky.", maximum=8
    )
    status: Annotated[CanaryStatus | None, NO_PROXY] = nested(
        "Status", CanaryStatus, "Progress. Only the registry writes it."
    )

    def validate(self, path: str) -> None:
        if self.version:
            refuse_unless(
                not (self.subset or self.stable), path, "Version", "cannot be combined with subsets"
            )
            refuse_unless(self.steps[-1:] in ((), (100,)), path, "Steps", "must end with 100 for a Version")
        else:
            refuse_unless(self.subset, path, "ServiceSubset", "is missing: give it, or a Version")
            refuse_unless(self.subset != self.stable, path, "StableSubset", "must not equal ServiceSubset")
        refuse_unless(self.steps, path, "Steps", "is missing: give percentages such as [1, 5, 25, 50, 100]")
        refuse_unless(len(self.steps) <= STEPS_MAX, path, "Steps", f"has over {STEPS_MAX} items")
        rising = all(low < high for low, high in zip((0.0, *self.steps), self.steps, strict=False))
        refuse_unless(rising, path, "Steps", "must rise, and each must be above 0 and at most 100")
        refuse_unless(all(map(_is_in_hundredths, self.steps)), path, "Steps", "must be multiples of 0.01")
        refuse_unless(self.interval_ms >= INTERVAL_MS_MIN, path, "Interval", "must be at least 1s, e.g. 1m")
        _ = self.conditions

    @property
    def conditions(self) -> list[Condition]:
        """The parsed StopIf conditions. Raises InvalidEntry."""
        return [parse(condition, f"StopIf[{at}]") for at, condition in enumerate(self.stop_if)]

    @property
    def step_timeout_ms(self) -> int:
        """The time limit of one rollout step, in ms."""
        is_deploy = bool(self.version) and not self.state.step
        return round(
            1000 * step_timeout_s(self.interval_ms / 1000, self.patience_ms / 1000, is_deploy=is_deploy)
        )

    @property
    def candidate(self) -> str:
        """The new version, as users name it."""
        return self.version or self.subset

    @property
    def losers(self) -> tuple[str, ...]:
        """A canary that runs gives its own version another chance."""
        return tuple(lost for lost in self.state.losers if not (self.is_active and lost == self.version))

    @property
    def steers_versions(self) -> bool:
        return bool(self.version and (self.is_active or self.losers))

    @property
    def state(self) -> CanaryStatus:
        return self.status or CanaryStatus()

    @property
    def is_active(self) -> bool:
        return self.state.phase in ACTIVE

    @property
    def is_stuck(self) -> bool:
        return self.state.phase == PAUSED and any(last.event == STUCK for last in self.state.history[-1:])

    @property
    def weight(self) -> float:
        """The percentage of calls that the new version gets at the current step."""
        return self.steps[self.state.step - 1] if self.state.step else 0.0


def with_initial_status(
    canary: ServiceCanary, splitter: ServiceSplitter | None, splitter_index: int, now_ms: int
) -> ServiceCanary:
    before = to_document(splitter) if splitter else {}
    status = CanaryStatus(phase=RUNNING, before=before, splitter_index=splitter_index)
    return with_event(replace(canary, status=status), now_ms, "start", "started")


def with_losers(canary: ServiceCanary, losers: Iterable[str], rejected: Iterable[str]) -> ServiceCanary:
    def listed(versions: Iterable[str]) -> tuple[str, ...]:
        return tuple(sorted({*versions}))[:ITEMS_MAX]

    return replace(canary, status=replace(canary.state, losers=listed(losers), rejected=listed(rejected)))


def with_event(
    canary: ServiceCanary, now_ms: int, event: str, reason: str, weight: float | None = None
) -> ServiceCanary:
    at = rfc3339(now_ms / 1000, "milliseconds")
    line = CanaryEvent(
        at=at,
        event=event,
        weight=canary.weight if weight is None else weight,
        reason=reason[:REASON_CHARS_MAX],
    )
    history = (*canary.state.history, line)[-HISTORY_MAX:]
    return replace(canary, status=replace(canary.state, since=at, history=history))
