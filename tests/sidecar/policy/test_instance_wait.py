"""How long requests wait for instances that are away."""

from sidecar.policy.instance_wait import AWAY_S, REPLACED_S, InstanceWait


def test_the_wait_is_short_and_one_for_all() -> None:
    wait = InstanceWait()
    assert not wait.may_wait(0.0, 0.0), "nobody was ever there"
    wait.begin(10.0)
    wait.begin(10.0 + AWAY_S / 2)
    assert wait.may_wait(10.0, 10.0)
    late = 10.0 + AWAY_S
    assert not wait.may_wait(late, late)
    wait.begin(late + 1)
    assert not wait.may_wait(late + 1, late + 1), "who stays away is not waited for again"


def test_who_was_back_is_waited_for_again() -> None:
    wait = InstanceWait()
    wait.begin(10.0)
    wait.end()
    wait.begin(100.0)
    assert wait.may_wait(100.0, 100.0)


def test_a_request_waits_no_longer_where_others_are_there() -> None:
    wait = InstanceWait()
    assert wait.may_wait(10.0, 10.0, connected=True)
    assert not wait.may_wait(10.0, 10.0 + AWAY_S, connected=True)


def test_who_is_replaced_is_waited_for_longer() -> None:
    wait = InstanceWait()
    wait.expect_replacement(10.0)
    wait.begin(10.0)
    wait.expect_replacement(12.0)
    assert wait.may_wait(10.0, 11.9 + REPLACED_S)
    assert not wait.may_wait(12.0, 12.0 + REPLACED_S)
    wait.expect_replacement(30.0)
    assert not wait.may_wait(30.0, 30.0), "who stays away is not waited for again"
