from typing import Any

from registry.catalog.tables.checks import CRITICAL, PASSING, WARNING, Check, CheckDefinition
from registry.local_services.status import OUTPUT_SYNC_S, CheckResult, Tracker
from weft.protocol.check_outputs import with_exposure


def tracker(status: str = CRITICAL, **definition: Any) -> Tracker:
    return Tracker.from_check(
        Check("n", "c", "c", status=status, definition=CheckDefinition(**definition)), 0.0
    )


def statuses(subject: Tracker, *results: str) -> list[str]:
    seen = []
    for result in results:
        subject.observe(CheckResult(result, ""), 1.0)
        seen.append(subject.status)
    return seen


def test_status_changes_on_every_result_without_thresholds() -> None:
    assert statuses(tracker(), PASSING, CRITICAL, WARNING) == [PASSING, CRITICAL, WARNING]


def test_success_before_passing_requires_consecutive_successes() -> None:
    subject = tracker(success_before_passing=2)
    assert statuses(subject, CRITICAL, PASSING, CRITICAL, PASSING, PASSING) == [CRITICAL] * 4 + [PASSING]


def test_consecutive_failures_escalate_from_warning_to_critical() -> None:
    subject = tracker(PASSING, failures_before_warning=2, failures_before_critical=3)
    assert statuses(subject, PASSING, CRITICAL, CRITICAL, CRITICAL) == [PASSING, PASSING, WARNING, CRITICAL]


def test_first_result_bypasses_thresholds() -> None:
    thresholds = {"success_before_passing": 3, "failures_before_warning": 2, "failures_before_critical": 4}
    assert statuses(tracker(**thresholds), PASSING) == [PASSING]
    assert statuses(tracker(PASSING, **thresholds), CRITICAL, PASSING) == [CRITICAL, CRITICAL]


def test_status_change_is_written_immediately_but_output_is_deferred() -> None:
    subject = tracker()
    assert subject.observe(CheckResult(PASSING, "1"), 1.0)
    assert subject.observe(CheckResult(PASSING, "1"), 1.0), "asks again until it is written"
    subject.mark_written(PASSING, "1", 1.0)
    assert not subject.observe(CheckResult(PASSING, "2"), 2.0)
    assert not subject.observe(CheckResult(PASSING, "1"), 1.0 + OUTPUT_SYNC_S)
    assert subject.observe(CheckResult(PASSING, "2"), 1.0 + OUTPUT_SYNC_S)


def test_port_that_opens_or_closes_is_written_immediately() -> None:
    subject = tracker(PASSING)
    for output in with_exposure("up", ["0.0.0.0:80"]), "up":
        assert subject.observe(CheckResult(PASSING, output), 1.0)
        subject.mark_written(PASSING, output, 1.0)


def test_service_is_removed_after_critical_timeout() -> None:
    subject = tracker(deregister_critical_after_ms=60_000)
    assert not subject.should_deregister(59.0)
    assert subject.should_deregister(60.0)
    subject.observe(CheckResult(PASSING, ""), 61.0)
    assert not subject.should_deregister(1000.0)
    subject.observe(CheckResult(CRITICAL, ""), 1000.0)
    assert not subject.should_deregister(1059.0)
    assert not tracker().should_deregister(1e9)


def test_first_failure_output_is_written_immediately():
    subject = tracker(ttl_ms=10_000)
    assert subject.observe(CheckResult(CRITICAL, "nothing listens"), 1.0)
    subject.mark_written(CRITICAL, "nothing listens", 1.0)
    assert not subject.observe(CheckResult(CRITICAL, "still nothing"), 2.0)


def written_outputs(subject, output_at, seconds):
    """Probes once a second. Returns the written outputs by their time."""
    written = {}
    for now in range(1, seconds):
        if subject.observe(CheckResult(CRITICAL, output_at(now)), now):
            subject.mark_written(CRITICAL, subject.output, now)
            written[now] = subject.output
    return written


def test_new_cause_of_a_failing_check_is_written_within_seconds():
    causes = written_outputs(tracker(), lambda now: "refused" if now < 4 else "404", 600)
    assert causes == {1: "refused", 5: "404"}


def test_failing_check_whose_output_always_changes_is_written_ever_less_often():
    assert list(written_outputs(tracker(PASSING), str, 900)) == [1, 2, 6, 26, 126, 426, 726]
