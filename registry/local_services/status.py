"""Derives a check's status from its probe results, and decides when to write it. Sans-IO.

Times are seconds on a monotonic clock.
"""

from dataclasses import dataclass

from weft.kernel.codes import Code
from weft.protocol.check_outputs import code_of_output, code_to_store

from ..catalog.tables.checks import CRITICAL, PASSING, WARNING, Check, CheckDefinition

OUTPUT_SYNC_S = 300.0
"""The minimum time between two writes of a passing check if only its output changes, as in Consul.
Otherwise an output with a time or a counter would wake every watcher of the service at every probe."""
OUTPUT_BACKOFF = 4
"""The output of a failing check is its cause, which often changes while an application starts. So the next
write waits only this many times as long as the check had been failing at the last one."""


@dataclass(frozen=True, slots=True)
class CheckResult:
    status: str
    output: str
    code: Code = Code.OTHER  # only the agent's own verdicts have another


@dataclass(slots=True)
class Tracker:
    """A check's current result, and the result that was last written to the log."""

    definition: CheckDefinition
    status: str
    output: str
    code: str  # as a check stores it
    written_at: float
    status_written_at: float
    written_status: str
    written_output: str
    written_code: str
    critical_since: float | None
    passed_at: float | None  # None if the check has not passed since tracking began
    _successes: int
    _failures: int

    @classmethod
    def from_check(cls, check: Check, now: float) -> Tracker:
        since = now if check.status == CRITICAL else None
        result = (check.status, check.output, check.code)
        passed = now if check.status == PASSING else None
        definition = check.definition
        # Both counters start at their thresholds, so the first result takes effect at once, as in Consul.
        counted = definition.success_before_passing, definition.failures_before_critical
        return cls(definition, *result, now, now, *result, since, passed, *counted)

    def observe(self, outcome: CheckResult, now: float) -> bool:
        """Records a result. Returns whether to write the status and output now."""
        self.status = self._apply_thresholds(outcome.status)
        self.output = outcome.output
        self.code = code_to_store(outcome.output, outcome.code)
        if outcome.status == PASSING:
            self.passed_at = now
        if self.status != CRITICAL:
            self.critical_since = None
        elif self.critical_since is None:
            self.critical_since = now
        backoff_s = OUTPUT_BACKOFF * (self.written_at - self.status_written_at)
        delay_s = OUTPUT_SYNC_S if self.status == PASSING else min(OUTPUT_SYNC_S, backoff_s)
        is_output_due = self.output != self.written_output and (
            now - self.written_at >= delay_s or _is_exposed(self.output) != _is_exposed(self.written_output)
        )
        return (self.status, self.code) != (self.written_status, self.written_code) or is_output_due

    def observe_absence(self, output: str) -> bool:
        """Records that the check has not been able to run for long. Returns whether to write it now.

        The check turns critical with `output`, whatever its thresholds, unless it has failed already.
        """
        if self.status != CRITICAL:
            self.status = CRITICAL
            self.output = output
            self.code = Code.AGENT_AWAY.value
        return self.status != self.written_status

    def mark_written(self, status: str, output: str, now: float, code: str = "") -> None:
        """Records a successful write. Until then, `observe` keeps returning True."""
        if status != self.written_status:
            self.status_written_at = now
        self.written_at = now
        self.written_status = status
        self.written_output = output
        self.written_code = code

    def _apply_thresholds(self, status: str) -> str:
        """Returns the new status under SuccessBeforePassing and FailuresBefore*, as in Consul."""
        definition = self.definition
        if status in (PASSING, WARNING):
            self._successes = self._successes + 1
            self._failures = 0
            return status if self._successes >= definition.success_before_passing else self.status
        self._successes = 0
        self._failures = self._failures + 1
        if self._failures >= definition.failures_before_critical:
            return CRITICAL
        if definition.failures_before_warning and self._failures >= definition.failures_before_warning:
            return WARNING
        return self.status

    def should_deregister(self, now: float) -> bool:
        after_s = self.definition.deregister_critical_after_ms / 1000
        return bool(after_s) and self.critical_since is not None and now - self.critical_since >= after_s


def _is_exposed(output: str) -> bool:
    """Whether a supervisor reports an open port. Doctor's verdict follows that, so it must not lag."""
    return code_of_output(output).code is Code.EXPOSED
