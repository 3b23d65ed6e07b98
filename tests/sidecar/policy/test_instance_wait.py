"""How long requests wait for instances that are away."""

from sidecar.policy.instance_wait import REPLACEMENT_WAIT_S, RESTART_WAIT_S, InstanceWait


def test_wait_for_missing_instances_has_one_shared_deadline() -> None:
    wait = InstanceWait()
    assert not wait.can_wait(0.0, 0.0), "nobody was ever there"
    wait.start(10.0)
    wait.start(10.0 + RESTART_WAIT_S / 2)
    assert wait.can_wait(10.0, 10.0)
    late = 10.0 + RESTART_WAIT_S
    assert not wait.can_wait(late, late)
    wait.start(late + 1)
    assert not wait.can_wait(late + 1, late + 1), "who stays away is not waited for again"


def test_further_outages_of_applications_do_not_prolong_the_wait_of_a_request() -> None:
    wait = InstanceWait()
    assert not wait.can_wait_for_app(10.0, 10.0)
    late = 10.0 + RESTART_WAIT_S
    wait.on_app_down(late)
    assert wait.can_wait_for_app(late, late)
    assert not wait.can_wait_for_app(10.0, late)


def test_wait_restarts_after_instances_return() -> None:
    wait = InstanceWait()
    wait.start(10.0)
    wait.stop()
    wait.start(100.0)
    assert wait.can_wait(100.0, 100.0)


def test_request_stops_waiting_for_an_instance_after_the_restart_timeout() -> None:
    wait = InstanceWait()
    assert wait.can_wait(10.0, 10.0, connected=True)
    assert not wait.can_wait(10.0, 10.0 + RESTART_WAIT_S, connected=True)


def test_wait_is_longer_when_replacement_is_expected() -> None:
    wait = InstanceWait()
    wait.expect_replacement(10.0)
    wait.start(10.0)
    wait.expect_replacement(12.0)
    assert wait.can_wait(10.0, 11.9 + REPLACEMENT_WAIT_S)
    assert not wait.can_wait(12.0, 12.0 + REPLACEMENT_WAIT_S)
    wait.expect_replacement(30.0)
    assert not wait.can_wait(30.0, 30.0), "who stays away is not waited for again"
