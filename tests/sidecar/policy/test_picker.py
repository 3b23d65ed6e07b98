"""Who takes requests, and with what weight."""

import pytest

from sidecar.config.traffic import NO_LOCALITY, Locality
from sidecar.policy.picker import NoInstance
from tests.sidecar.policy.hosts import Hosts, broken
from weft.protocol.instance_states import State

HERE = Locality("eu", "a")
AVOIDING = {
    "ejected": lambda hosts: hosts.break_down("a", "b"),
    "check_failed": lambda hosts: hosts["a"].set_check_result(False),
    "not_responding": lambda hosts: hosts["a"].on_report(State.NOT_RESPONDING, hosts.now),
}


@pytest.mark.invariant("ejection")
@pytest.mark.parametrize("state", AVOIDING)
def test_avoided_instance_gets_requests_when_no_better_one_is_left(state):
    hosts = Hosts("ab")
    AVOIDING[state](hosts)
    assert (hosts["a"].state, hosts.live()) == (state, "b")
    hosts["b"].set_passing(False)
    assert (hosts.live(), hosts.live(can_fail_over=True)) == ("a", "")
    hosts["a"].set_passing(False)
    assert not hosts.live()


@pytest.mark.parametrize(
    ("names", "percent", "ejected"),
    [("abcd", 50, "ab"), ("abcd", 100, "abc"), ("abcd", 1, "a"), ("ad", 1, "a")],
)
def test_max_ejection_percent_limits_ejections_but_allows_one(names, percent, ejected):
    hosts = Hosts(names, ejection={"max_percent": percent})
    for name in names[:-1]:
        hosts.break_down(name, times=6)
    assert hosts.ejected == ejected


def test_critical_instances_leave_no_room_for_more_ejections():
    hosts = Hosts("abdxyz")
    for name in "xyz":
        hosts[name].set_passing(False)
    for name in "ab":
        hosts.break_down(name)
    assert hosts.ejected == "a"


def seconds_ejected(hosts, per_second):
    """Sends calls while "a" stays broken, and returns after how long it gets the next one."""
    began = hosts.now
    while not hosts.traffic(broken("a"), 1 / per_second, per_second)["a"]:
        assert hosts.now - began < 400
    return hosts.now - began


@pytest.mark.parametrize(
    ("settings", "per_second", "expected"),
    [
        ({}, 100, [2, 4, 6, 8, 8]),
        ({}, 1, [15, 25, 30, 30]),
        ({"max_s": 10}, 1, [10, 10]),
        ({"base_s": 10, "max_s": 25}, 100, [10, 20, 25]),
    ],
)
def test_ejections_grow_longer_and_are_shorter_with_more_traffic(settings, per_second, expected):
    hosts = Hosts("ad", ejection=settings)
    hosts.break_down("a")
    found = [seconds_ejected(hosts, per_second) for _ in expected]
    assert found == pytest.approx(expected, abs=1.5 + 5 / per_second)


def test_time_in_service_shortens_the_next_ejection():
    hosts = Hosts("ad", ejection={"base_s": 10})
    hosts.break_down("a")
    hosts.serve("a")
    hosts.wait(11)
    hosts.break_down("a")
    assert seconds_ejected(hosts, 100) == pytest.approx(10, abs=1.5)


def test_instance_gets_one_call_at_a_time_after_an_ejection_until_one_succeeds():
    hosts = Hosts("ad")
    hosts.break_down("a")
    hosts.wait(31)
    hosts.all["a"].active = 1
    hosts.all["d"].active = 20
    assert (hosts.live(), hosts.pick()) == ("ad", "d")
    hosts.serve("a")
    assert hosts.pick() == "a"


def test_only_near_instance_gets_one_call_at_a_time_after_an_ejection():
    hosts = Hosts("ad", here=HERE, by_locality=True)
    hosts.all["a"].locality = HERE
    hosts.break_down("a")
    hosts.wait(31)
    assert (hosts.live(), hosts.pick()) == ("a", "a")
    hosts.all["a"].active = 1
    assert hosts.pick() == "d"


def test_request_waits_for_a_restart_and_then_fails():
    hosts = Hosts("a")
    hosts["a"].set_passing(False)
    assert not hosts.live()
    assert hosts.picker.pick_elsewhere(None, hosts.now, hosts.now) is NoInstance.WAIT
    hosts.wait(3)
    assert hosts.picker.pick_elsewhere(None, hosts.now, hosts.now) is NoInstance.FAIL


def test_instance_returns_at_its_first_good_answer_to_a_new_call():
    hosts = Hosts()
    hosts.break_down("a")
    hosts.serve("a", seconds=1)
    assert hosts.live() == "bcd"
    hosts.serve("a")
    assert (hosts.live(), hosts["a"].state) == ("abcd", "serving")


@pytest.mark.parametrize(
    "recover",
    [
        lambda health: (health.set_passing(False), health.set_passing(True)),
        lambda health: (health.set_check_result(False), health.set_check_result(True)),
        lambda health: health.on_report(State.SERVING, 0.0),
    ],
    ids=["passes the registry's check", "passes our check", "has restarted"],
)
def test_instance_starts_anew(recover):
    hosts = Hosts(ejection={"base_s": 300})
    hosts.break_down("a")
    recover(hosts["a"])
    hosts.break_down("a", times=4)
    assert hosts.live() == "abcd"


@pytest.mark.parametrize("state", [State.BUSY, State.NOT_RESPONDING])
def test_report_expires_unless_it_is_repeated(state):
    hosts = Hosts()
    hosts["a"].on_report(state, hosts.now)
    hosts.wait(2)
    assert hosts["a"].state is state
    hosts.wait(1)
    assert hosts["a"].state is State.SERVING


@pytest.mark.invariant("ejection")
def test_instance_that_sheds_is_busy_only_if_it_also_serves():
    hosts = Hosts()
    hosts["a"].on_shed(hosts.now)
    assert hosts["a"].state == "serving"
    hosts.serve("a")
    hosts["a"].on_shed(hosts.now)
    assert (hosts["a"].state, hosts.live()) == ("busy", "abcd")


@pytest.mark.parametrize(("passing", "live"), [("ab", "ab"), ("a", "abcd"), ("", "abcd")])
def test_panic_mode_starts_below_healthy_threshold(passing, live):
    hosts = Hosts(panic_percent=50)
    for name in hosts.all:
        hosts[name].set_passing(name in passing)
    assert hosts.live() == live
    assert passing or not hosts.live(can_fail_over=True)


def test_nearest_healthy_locality_is_preferred():
    hosts = Hosts(here=HERE, by_locality=True)
    places = HERE, Locality("eu", "b"), Locality("us", "a"), NO_LOCALITY
    for it, place in zip(hosts.all.values(), places, strict=True):
        it.locality = place
    for expected in ("a", "b", "cd"):
        assert hosts.live() == expected
        hosts[expected[0]].set_passing(False)
    assert Hosts(by_locality=True).live() == "abcd", "a caller without a locality has no nearest instance"


def test_host_weight_ramps_up_during_slow_start():
    hosts = Hosts("ab", slow_start_s=10.0)
    old, new = hosts.all.values()
    old.share = new.share = 2
    new.joined_at = 100.0
    found = []
    for hosts.now in (100.0, 101.0, 105.0, 109.0, 110.0):
        hosts.live()
        found.append(new.weight / old.weight)
    assert found == [0.1, 0.1, 0.5, 0.9, 1.0]
    assert old.weight == 2


def test_failure_rate_is_evaluated_per_interval():
    hosts = Hosts(ejection={"interval_s": 10.0, "failure_percent": 50, "failure_percent_min_requests": 10})
    for it in hosts.all.values():
        it.opened = 100
    hosts.wait(1)
    hosts.all["c"].opened = 120
    hosts["c"].failures = 11
    hosts.wait(9)
    assert not hosts.ejected
    hosts.wait(1)
    assert hosts.ejected == "c"
