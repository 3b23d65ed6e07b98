"""An outlier is worse than its peers on like requests."""

import heapq
import random

import pytest

from sidecar.config.snapshot import EjectionPolicy
from sidecar.policy.outlier import Rate, rate_outliers
from tests.sidecar.policy.hosts import Hosts
from tests.support.tiers import first_seeds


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
    assert not hosts.ejected and [hosts.set.take_doubt(hosts[it]) for it in "baa"] == [False, True, False]
    hosts.serve("b")
    assert hosts.ejected == "a"


@pytest.mark.invariant("ejection")
@pytest.mark.parametrize("order", ["a" * 12, "ab" * 6, "a" * 6 + "b" * 6])
def test_path_that_fails_at_every_instance_ejects_nobody(order):
    hosts = Hosts("abc")
    for number, name in enumerate(order):
        hosts.fail(name, f"/invoices/{number}?copy={number}")
        hosts.serve("c", "/items")
    assert not hosts.ejected


def test_broken_instance_is_ejected_although_no_path_repeats():
    hosts = Hosts("ab")
    for user in "vwxyz":
        hosts.fail("a", f"/users/{user}")
        hosts.serve("b", f"/users/{user.upper()}")
    assert hosts.ejected == "a"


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
    for _ in range(3000):
        (hosts.fail if chance.random() < share else hosts.serve)(chance.choice(names))
        assert not hosts.ejected


def test_gateway_errors_have_their_own_limit():
    hosts = Hosts(ejection={"consecutive_failures": 10, "consecutive_gateway_failures": 2})
    for status in (503, 500, 502):
        hosts.fail("a", status=status)
        hosts.serve("b")
    assert not hosts.ejected
    hosts.fail("a", status=0)
    assert hosts.ejected == "a"


def hang(hosts, for_s):
    for _ in range(for_s):
        hosts.wait(1)
        hosts.expire("a")
        hosts.serve("b")


def test_instance_that_lets_calls_expire_is_ejected_after_seven_seconds():
    hosts = Hosts("ab")
    hang(hosts, 6)
    assert not hosts.ejected
    hang(hosts, 1)
    assert hosts.ejected == "a"


@pytest.mark.parametrize("seed", first_seeds(5, of=20))
def test_hour_of_random_long_polls_ejects_nobody(seed):
    chance = random.Random(seed)
    limit_s, names = chance.choice((2, 10, 30)), "abcde"[: chance.choice((2, 2, 5))]
    hosts, mean_s, ends = Hosts(names), limit_s * chance.choice((0.3, 1, 4)), []

    def begin(now):
        seconds = min(chance.expovariate(1 / mean_s), limit_s)
        heapq.heappush(ends, (now + seconds, seconds, chance.choice(names)))

    for _ in range(chance.choice((1, 3, 10))):
        begin(0)
    while ends[0][0] < 3600:
        hosts.now, seconds, name = heapq.heappop(ends)
        (hosts.expire if seconds == limit_s else hosts.serve)(name, "/poll", seconds)
        assert not hosts.ejected
        begin(hosts.now)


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
