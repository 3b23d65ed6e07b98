"""When a set of keys is asked for again."""

from sidecar.policy.jwks_refresh import MISSED_PAUSE_S, PAUSE_S_MIN, STALE_S_MAX, RefreshSchedule


def test_refresh_is_due_at_start_and_before_cache_expiry() -> None:
    it = RefreshSchedule()
    assert it.due < 0 and not it.is_stale(1e9)
    for draw in (0.0, 0.5, 0.999):
        it.on_success(100.0, 300.0, draw)
        assert 100 + 270 <= it.due <= 100 + 300


def test_refresh_interval_has_minimum() -> None:
    it = RefreshSchedule()
    it.on_success(100.0, 0.001, 0.5)
    assert it.due == 100.0 + PAUSE_S_MIN
    it.on_failure(100.0, 0, 0.001, 0.0)
    assert it.due == 100.0 + PAUSE_S_MIN


def test_failures_are_retried_quickly_then_slowly() -> None:
    it = RefreshSchedule()
    waits = []
    for _ in range(6):
        it.on_failure(0.0, 2, 300.0, 0.0)
        waits.append(it.due)
    assert waits == [0.1, 0.2, 10.0, 10.0, 10.0, 10.0]
    it.on_success(0.0, 300.0, 0.0)
    assert it.failures == 0


def test_unknown_key_triggers_fetch_at_once_and_then_after_a_pause() -> None:
    it = RefreshSchedule()
    it.on_success(100.0, 300.0, 0.0)
    assert not it.expects_keys(101.0)
    it.on_unknown_key(101.0)
    assert it.expects_keys(101.0)
    it.on_success(102.0, 300.0, 0.0)
    it.on_unknown_key(103.0)
    assert it.due == 102.0 + MISSED_PAUSE_S
    assert not it.expects_keys(it.due - 1) and it.expects_keys(it.due)


def test_unknown_key_during_a_planned_fetch_begins_no_pause() -> None:
    it = RefreshSchedule()
    it.on_unknown_key(100.0)
    it.on_success(101.0, 300.0, 0.0)
    it.on_unknown_key(102.0)
    assert it.expects_keys(102.0)


def test_unknown_key_neither_hurries_nor_awaits_a_failing_provider() -> None:
    it = RefreshSchedule()
    it.on_failure(110.0, 0, 300.0, 0.0)
    it.on_unknown_key(111.0)
    assert it.due == 110.0 + MISSED_PAUSE_S and not it.expects_keys(it.due)


def test_keys_stay_valid_during_outage_until_max_stale() -> None:
    it = RefreshSchedule()
    it.on_success(100.0, 300.0, 0.0)
    it.on_failure(50_000.0, 0, 300.0, 0.0)
    assert not it.is_stale(100.0 + STALE_S_MAX)
    assert it.is_stale(100.1 + STALE_S_MAX)
