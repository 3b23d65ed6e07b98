"""When certificates are ordered, over months of simulated time."""

from dataclasses import replace

import pytest

from registry.acme import schedule
from registry.acme.schedule import RenewalInfo
from registry.catalog.tables.acme_orders import AcmeOrder
from registry.config_entries.kinds import entry_from_json
from tests.support.identity.acme import chain_for, ordered

MINUTE, HOUR, DAY = 60_000, 3600_000, 24 * 3600_000
START = 20_000 * DAY


def entry(*hosts):
    return entry_from_json(ordered("shop") | {"Hostnames": list(hosts)})


def issued(it, row=None, hosts=None, now_ms=START, days=90):
    hosts = hosts or it.hosts
    chain = chain_for(*hosts, days=(0, days), now=now_ms / 1000)
    return schedule.mark_issued(it, row or AcmeOrder("shop"), hosts, chain, "key", now_ms)


def simulate(it, row, times, bad, *, is_blamed=True, asked_ms=0, days=90):
    """Returns the last row, the times of the failed orders, and those of the certificates."""
    failures, successes = [], []
    for now_ms in times:
        if not (
            schedule.needs_order(it, row, now_ms) and (hosts := schedule.hosts_to_order(it, row, now_ms))
        ):
            continue
        row = schedule.mark_started(it, row, now_ms)
        if bad.isdisjoint(hosts):
            row = issued(it, row, hosts, now_ms, days)
        elif suspects := schedule.hosts_to_exclude(it, row, hosts, bad if is_blamed else ()):
            row = schedule.exclude_hosts(row, hosts, suspects, "no", asked_ms, now_ms)
        else:
            row = schedule.mark_failed(row, "no", asked_ms, now_ms)
        (successes if bad.isdisjoint(hosts) else failures).append(now_ms - START)
    return row, failures, successes


@pytest.mark.parametrize("hosts", [["bad"], ["a", "bad"]])
def test_failing_orders_stay_within_ca_rate_limits(hosts):
    times = range(START, START + 2 * DAY, MINUTE)
    row, failures, successes = simulate(entry(*hosts), AcmeOrder("shop"), times, {"bad"})
    assert (sum(it < HOUR for it in failures), failures[-1] - failures[-2]) == (5, 6 * HOUR)
    assert successes == [MINUTE] * (len(hosts) - 1)
    assert schedule.hosts_to_order(entry("mended"), row, row.tried_ms) == ["mended"]


@pytest.mark.parametrize("is_blamed", [True, False])
@pytest.mark.parametrize("asked_ms", [0, 7 * DAY])
def test_failing_hostname_never_delays_renewal_of_other_hostnames(is_blamed, asked_ms):
    it, times = entry("a", "bad"), range(START, START + 10 * DAY, 10 * MINUTE)
    row = issued(entry("a"), days=6)
    row, failures, successes = simulate(
        it, row, times, {"bad"}, is_blamed=is_blamed, asked_ms=asked_ms, days=6
    )
    assert [round(at / DAY, 1) for at in successes] == [3, 6, 9]
    assert len(failures) == 2 if asked_ms else len(failures) < 50
    assert (row.aside, row.problem) == (("bad",), "no")
    row, _, successes = simulate(it, row, range(times.stop, times.stop + 8 * DAY, HOUR), set())
    assert (schedule.issued_hosts(it, row), row.aside, row.problem) == ({"a", "bad"}, (), "")


@pytest.mark.parametrize(("days", "after"), [(90, 60), (10, 20 / 3), (9, 4.5), (6, 3)])
def test_certificate_valid_under_ten_days_renews_at_half_its_lifetime(days, after):
    assert issued(entry("a"), days=days).renew_ms - START == pytest.approx(after * DAY)


def test_renewal_time_is_drawn_once_per_ca_suggested_window():
    advice = RenewalInfo((START + 10 * DAY, START + 12 * DAY))
    row = schedule.apply_renewal_info(issued(entry("a")), advice, 0.25, START)
    assert row.renew_ms == START + 10.5 * DAY
    for same in advice, RenewalInfo(error="down", is_temporary=True), RenewalInfo():
        assert schedule.apply_renewal_info(row, same, 0.9, START + HOUR).renew_ms == row.renew_ms
    late = RenewalInfo((START + 89 * DAY, START + 99 * DAY))
    assert schedule.apply_renewal_info(row, late, 0.5, START).renew_ms == START + 81 * DAY
    assert issued(entry("a"), row).window_start_ms == 0


@pytest.mark.parametrize(
    ("advice", "pauses"),
    [
        (RenewalInfo((1, 2), 2 * HOUR), [2 * HOUR] * 3),
        (RenewalInfo((1, 2), 1000), [MINUTE] * 3),
        (RenewalInfo((1, 2), 9 * DAY), [DAY] * 3),
        (RenewalInfo((1, 2)), [6 * HOUR] * 3),
        (RenewalInfo(error="404"), [6 * HOUR] * 3),
        (RenewalInfo(error="503", is_temporary=True), [MINUTE, 2 * MINUTE, 4 * MINUTE]),
    ],
)
def test_renewal_info_polling_waits_expected_interval(advice, pauses):
    it, now_ms = entry("a"), START
    row = issued(it)
    for pause in pauses:
        assert schedule.needs_renewal_info(it, row, now_ms)
        row, now_ms = schedule.apply_renewal_info(row, advice, 0, now_ms), now_ms + pause
        assert not schedule.needs_renewal_info(it, row, now_ms - 1)
    assert not schedule.needs_renewal_info(it, row, row.not_after_ms)
    assert not schedule.needs_renewal_info(replace(it, directory="https://127.0.0.1:2/"), row, now_ms)


def test_renewal_window_always_in_past_causes_no_tight_loop():
    it, times = entry("a"), []
    row = issued(it)
    for now_ms in range(START, START + DAY, MINUTE):
        row = schedule.apply_renewal_info(row, RenewalInfo((now_ms - HOUR, now_ms - 1)), 0.5, now_ms)
        if schedule.needs_order(it, row, now_ms):
            row = issued(it, row, now_ms=now_ms)
            times.append(now_ms)
    assert (times[0], len(times)) == (START, 9)


def test_order_backoff_survives_crash_loop():
    it, row, minutes = entry("a"), AcmeOrder("shop"), []
    for now_ms in range(START, START + HOUR, 1000):
        if schedule.hosts_to_order(it, row, now_ms):
            row = schedule.mark_interrupted(it, schedule.mark_started(it, row, now_ms))
            minutes.append((now_ms - START) // MINUTE)
    assert minutes == [0, 0, 4, 12, 28]


def test_an_interrupted_order_does_not_fail_a_later_forced_renewal():
    forced = AcmeOrder("shop", attempts=3, is_running=True, is_leaked=True)
    assert not schedule.mark_interrupted(entry("a"), forced).error
