"""An instance gets fewer calls by as much as it does worse than the others, whatever the cause."""

from collections import Counter

import pytest

from sidecar.policy.score import MEMORY_S
from tests.sidecar.policy.hosts import Hosts, broken, working
from weft.proxy_rules.targets import EJECTION_OFF


@pytest.mark.parametrize("status", [0, 404, 429, 500, 503])
@pytest.mark.parametrize("names", ["ab", "abcdef"])
def test_instance_that_alone_answers_badly_gets_few_calls(names, status):
    hosts = Hosts(names)
    hosts.traffic(working, 10)
    assert 0 < hosts.traffic(broken("a", status), 50)["a"] < 30  # of 1,000


def test_instance_that_fails_a_third_of_its_calls_gets_few():
    hosts = Hosts()
    calls = hosts.traffic(lambda name: 500 if name == "a" and hosts.rng.random() < 0.3 else 200, 100)
    assert calls["a"] < calls.total() / 15


@pytest.mark.invariant("ejection")
@pytest.mark.parametrize("status", [404, 429, 500])
@pytest.mark.parametrize("share", [0.02, 0.3, 0.9, 1.0])
def test_errors_that_all_instances_share_cancel_out(share, status):
    hosts = Hosts()

    def answer(_name):
        return status if hosts.rng.random() < share else 200

    hosts.traffic(answer, 20)
    calls = Counter()
    rounds_with_a_low_weight = 0
    for _ in range(300):
        calls += hosts.traffic(answer, 1)
        weights = [hosts[name].weight for name in hosts.all]
        rounds_with_a_low_weight += min(weights) <= max(weights) / 2
    assert min(calls.values()) > calls.total() / 6
    assert rounds_with_a_low_weight < 15, "an idle instance must take a call that would wait at another"


@pytest.mark.parametrize("names", ["abc", "abcd"])
def test_instance_that_answers_200_to_requests_that_deserve_404_gains_little(names):
    hosts = Hosts(names)
    calls = hosts.traffic(lambda name: 200 if name == "a" or hosts.rng.random() > 0.3 else 404, 100)
    assert calls["a"] < 1.5 * calls.total() / len(names)


@pytest.mark.parametrize(("status", "share"), [(403, 0.3), (403, 1.0), (400, 0.9), (404, 0.4)])
@pytest.mark.parametrize(("names", "lenient", "off"), [("ab", "a", 0.05), ("abcd", "ab", 0.15)])
def test_halves_that_disagree_about_a_rejection_keep_their_shares(names, lenient, off, status, share):
    hosts = Hosts(names)
    hosts.traffic(working, 2)
    calls = hosts.traffic(lambda name: 200 if name in lenient or hosts.rng.random() > share else status, 30)
    assert sum(calls[name] for name in lenient) / calls.total() == pytest.approx(0.5, abs=off)


def test_one_of_two_instances_attracts_no_calls_by_rejecting_them_quickly():
    calls = Hosts("ab").slow_traffic(lambda name: (403, 0) if name == "a" else (200, 0.5), 30)
    assert calls["a"] / calls.total() == pytest.approx(0.5, abs=0.05)


def test_majority_outvotes_an_instance_that_rejects_some_calls():
    hosts = Hosts("abc")
    calls = hosts.traffic(lambda name: 403 if name == "a" and hosts.rng.random() < 0.5 else 200, 50)
    assert calls["a"] < calls.total() / 8


@pytest.mark.parametrize("mistakes", [1, 12])
@pytest.mark.parametrize("names", ["ab", "abc", "abcd"])
def test_burst_of_mistakes_lowers_no_weight(names, mistakes):
    hosts = Hosts(names)
    hosts.serve(names)
    for _ in range(mistakes):
        hosts.record(hosts.pick(), 404)
    assert [hosts[name].weight for name in names] == [1] * len(names)


def test_throttled_client_does_not_hide_a_broken_instance():
    hosts = Hosts()
    seen = []

    def answer(name):
        seen.append(429 if hosts.rng.random() < 0.9 else 500 if name == "a" else 200)
        return seen[-1]

    hosts.traffic(answer, 100, per_second=100)
    assert seen.count(500) < seen.count(200) / 15


def test_caller_with_few_calls_avoids_an_instance_after_one_failure():
    assert Hosts("ab").traffic(broken("a"), 40, per_second=0.3)["a"] == 1


@pytest.mark.parametrize("status", [429, 500])
def test_instance_is_called_failing_from_its_second_bad_answer_in_a_row(status):
    hosts = Hosts("ab")
    states = []
    for _ in range(2):
        hosts.record("a", status)
        hosts.serve("b")
        hosts.wait(2)
        states.append(hosts["a"].state)
    assert states == ["serving", "failing"]


@pytest.mark.parametrize("per_second", [0.5, 2, 200])
@pytest.mark.parametrize("status", [404, 500])
def test_repaired_instance_has_its_full_weight_within_a_minute(status, per_second):
    hosts = Hosts()
    hosts.traffic(broken("a", status), 120, per_second)
    hosts.traffic(working, 60, per_second)
    assert (hosts["a"].weight, hosts["a"].state) == (1, "serving")


def test_bad_results_are_forgotten_without_any_calls():
    hosts = Hosts()
    hosts.serve("bcd" * 30)
    hosts.record("a" * 30, 429)
    assert hosts["a"].state == "failing"
    hosts.wait(MEMORY_S + 2)
    assert (hosts["a"].weight, hosts["a"].state) == (1, "serving")


def test_instance_that_fails_a_third_of_its_long_calls_gets_few():
    hosts = Hosts("abc")

    def answer(name):
        return 500 if name == "a" and hosts.rng.random() < 1 / 3 else 200, 4

    hosts.slow_traffic(answer, 15)
    calls = hosts.slow_traffic(answer, 40)
    assert calls["a"] < calls.total() / 7


def test_errors_lower_no_weight_if_ejection_is_off():
    hosts = Hosts("ab", ejection={"consecutive_failures": EJECTION_OFF})
    assert hosts.traffic(broken("a"), 50)["a"] == pytest.approx(500, abs=50)


def test_instance_gets_calls_until_it_has_reached_the_max_failures_that_the_user_wrote():
    hosts = Hosts("ab", ejection={"consecutive_failures": 8, "base_s": 300})
    assert hosts.traffic(broken("a"), 200, per_second=0.5)["a"] == 8
    assert hosts.ejected == "a"


@pytest.mark.parametrize("seed", range(10))
def test_any_results_leave_valid_weights_and_a_live_instance(seed):
    hosts = Hosts("abcde"[: 1 + seed % 5], seed=seed)
    rng = hosts.rng
    for _ in range(300):
        names = rng.choice(list(hosts.all)) * rng.choice((1, 1, 6, 40))
        status = rng.choice((200, 200, 404, 500, 0))
        hosts.record(names, status, user=rng.choice((None, None, 1, 2)), open_before=rng.choice((0, 0, 9)))
        hosts.wait(rng.choice((0, 0, 1, 20)))
        assert all(0 < hosts[name].weight <= 1 for name in hosts.all)
        assert hosts.picker.live


def homes_of(hosts, users):
    return [hosts.pick(user) for user in users]


def hashed_hosts():
    hosts = Hosts("abc", balance="ring_hash")
    return hosts, [hosts.rng.getrandbits(64) for _ in range(60)]


@pytest.mark.parametrize("status", [404, 429, 500])
def test_failures_of_one_user_move_no_other_user(status):
    hosts, (unlucky, *others) = hashed_hosts()
    homes = homes_of(hosts, others)
    for _ in range(50):
        hosts.record(hosts.pick(unlucky), status, user=unlucky)
        hosts.wait(0.2)
        assert homes_of(hosts, others) == homes


def test_instance_that_fails_all_calls_of_its_few_users_is_called_failing():
    hosts, users = hashed_hosts()
    hosts.serve("abc" * 30)
    for user in users[:2] * 3:
        hosts.record("a", 500, user=user)
    assert hosts["a"].state == "failing"


def test_failures_of_many_users_eject_their_instance_and_move_only_them():
    hosts, users = hashed_hosts()
    homes = homes_of(hosts, users)
    for user in users:
        name = hosts.pick(user)
        hosts.record(name, broken("a")(name), user=user)
    assert hosts.ejected == "a"
    assert all(before in ("a", now) for before, now in zip(homes, homes_of(hosts, users), strict=True))


@pytest.mark.parametrize("users", [1, 4, 500])
@pytest.mark.parametrize("balance", ["ring_hash", "maglev"])
def test_users_return_to_a_slowly_failing_instance_one_call_at_a_time(balance, users):
    hosts = Hosts("ab", balance=balance)
    keys = [hosts.rng.getrandbits(64) for _ in range(users)]
    home = hosts.pick(keys[0])

    def answer(name):
        return (500, 5) if name == home else (200, 0)

    hosts.slow_traffic(answer, 12, users=keys)
    assert 0 < hosts.slow_traffic(answer, 40, users=keys)[home] <= 8


def test_moved_user_returns_to_an_instance_that_is_busy_with_other_users():
    hosts, (unlucky, *others) = hashed_hosts()
    home = hosts.pick(unlucky)
    for _ in range(5):
        hosts.record(home, 500, user=unlucky)
    assert hosts.pick(unlucky) != home
    hosts.slow_traffic(lambda name: (200, 2), 10, users=others)
    assert hosts.pick(unlucky) == home


def test_broken_majority_gets_few_calls_though_only_half_may_be_ejected():
    hosts = Hosts("abcdef")
    hosts.traffic(lambda name: 200 if name == "f" else 500, 10)
    calls = hosts.traffic(lambda name: 200 if name == "f" else 500, 30)
    assert calls["f"] > 0.9 * calls.total()
