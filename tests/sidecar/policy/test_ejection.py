"""Failures in a row eject an instance, unless its peers fail alike."""

import random

import pytest

from sidecar.config.snapshot import EjectionPolicy
from sidecar.policy.ejection import Phase, Rate, rate_outliers
from tests.sidecar.policy.hosts import Hosts


@pytest.mark.parametrize("limit", [1, 3, 5])
def test_max_failures_in_a_row_eject_beside_a_peer_that_serves(limit):
    hosts = Hosts(ejection={"consecutive_failures": limit})
    hosts.break_down("a", times=limit - 1)
    hosts.serve("a")
    hosts.break_down("a", times=limit - 1)
    assert not hosts.ejected
    hosts.break_down("a", times=1)
    assert hosts.ejected == "a"
    assert hosts["a"].reason.endswith(f"{limit} failures in a row, the last with status 500")


def test_failures_eject_nobody_until_a_peer_has_done_better():
    hosts = Hosts()
    hosts.fail("a" * 20)
    assert not hosts.ejected
    hosts.serve("b")
    assert hosts.ejected == "a"


@pytest.mark.invariant("ejection")
@pytest.mark.parametrize("order", ["abc" * 6, "a" * 6 + "b" * 6 + "c" * 6])
def test_instances_that_all_fail_are_not_ejected(order):
    hosts = Hosts("abc")
    hosts.serve("abc")
    for name in order:
        hosts.fail(name)
        assert not hosts.ejected


def test_breaker_passes_through_its_phases():
    hosts = Hosts("ab")
    steps = [
        (lambda: hosts.fail("a" * 5), Phase.SUSPECT),
        (lambda: hosts.serve("b"), Phase.EJECTED),
        (lambda: hosts.wait(31), Phase.ON_TRIAL),
        (lambda: hosts.fail("a"), Phase.EJECTED),
        (lambda: hosts.fail("b" * 5), Phase.RELAPSED),
        (lambda: hosts.serve("a"), Phase.CLEAR),
    ]
    for step, phase in steps:
        step()
        assert hosts["a"].breaker.phase is phase


def test_two_broken_instances_do_not_cover_for_each_other():
    hosts = Hosts()
    for _ in range(6):
        hosts.fail("ab")
        hosts.serve("cd")
    assert hosts.ejected == "ab"


@pytest.mark.invariant("ejection")
@pytest.mark.parametrize("names", ["ab", "abcdefgh"])
@pytest.mark.parametrize("share", [0.02, 0.3, 0.5, 0.8, 1.0])
def test_failures_that_all_instances_share_eject_nobody(names, share):
    hosts, chance = Hosts(names), random.Random(1)
    ejected_after = []
    for number in range(3000):
        (hosts.fail if chance.random() < share else hosts.serve)(chance.choice(names))
        if hosts.ejected:
            ejected_after.append(number)
    assert not ejected_after


def test_gateway_errors_have_their_own_limit():
    hosts = Hosts(ejection={"consecutive_failures": 10, "consecutive_gateway_failures": 2})
    for status in (503, 500, 502):
        hosts.fail("a", status=status)
        hosts.serve("b")
    assert not hosts.ejected
    hosts.fail("a", status=0)
    assert hosts.ejected == "a"


def outliers(*failures, requests=100, **policy):
    rates = [Rate(f"i{number}", requests, count) for number, count in enumerate(failures)]
    return [it.key for it in rate_outliers(rates, EjectionPolicy(**policy))]


def test_success_rate_outlier_needs_enough_peers_and_requests():
    assert outliers(1, 0, 2, 1, 50, 1, success_rate_stdevs=1.9) == ["i4"]
    assert not outliers(1, 0, 2, 50, success_rate_stdevs=1.0)
    assert not outliers(1, 0, 2, 1, 50, 1, requests=99, success_rate_stdevs=1.9)
    assert not outliers(50, 50, 50, 50, 50, 50, success_rate_stdevs=1.9)


def test_failure_percent_lists_the_worst_first():
    assert outliers(21, 20, 90, 50, 0, failure_percent=20) == ["i2", "i3", "i0"]
    assert not outliers(40, 0, requests=49, failure_percent=20)


def test_failure_rate_handles_more_failures_than_requests():
    """Failures are counted when they end, requests when they begin."""
    policy = EjectionPolicy(failure_percent=20, failure_percent_min_requests=1)
    assert rate_outliers([Rate("a", 1, 9), Rate("b", 0, 3)], policy) == [Rate("a", 1, 9)]
