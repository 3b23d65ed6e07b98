"""The supervisor's decisions, driven by events alone."""

import pytest

from weft_instance.supervisor.core import (
    CALM_S,
    REPORT_S,
    RETRY_DELAY_S,
    ROUTED_S,
    SILENT_S,
    UNROUTED_S,
    AfterExit,
    Core,
    DrainStep,
    HealthResult,
    Retry,
    Routing,
    Spare,
)

WELL = HealthResult(True, host="127.0.0.1")
DOWN = HealthResult(False, "nothing listens")
FAILING = HealthResult(False, "answers 503", host="127.0.0.1")


def checking(*, is_credential_old=False, **kind):
    core = Core(**kind)
    core.on_sidecar_serves(is_credential_old=is_credential_old)
    return core


@pytest.fixture
def ready():
    core = checking()
    core.on_check(WELL, 0)
    core.on_reported(WELL, 0)
    core.on_announcing()
    core.on_announced()
    return core


def test_status_tells_that_no_route_leads_to_a_healthy_instance(ready):
    assert ready.must_ask_routing(0) and not checking().must_ask_routing(0)
    ready.on_routing(Routing("no route leads to it"), 0)
    assert ready.status() == ("healthy, but gets no calls", "no route leads to it") and ready.is_serving
    assert ready.must_ask_routing(UNROUTED_S)
    ready.on_routing(Routing(), 0)
    assert ready.status() == ("in service", "")
    assert ready.must_ask_routing(ROUTED_S) and not ready.must_ask_routing(UNROUTED_S)


def test_new_metadata_is_registered_by_the_next_report(ready):
    assert not ready.must_report(1)
    ready.on_relabeled()
    assert ready.must_report(1) and ready.must_resume


def test_instance_is_announced_once_the_registry_knows_that_it_is_healthy():
    core = checking()
    core.on_check(DOWN, 0)
    core.on_reported(DOWN, 0)
    assert not core.must_announce and core.status() == ("starting", "nothing listens")
    core.on_check(WELL, 1)
    core.on_report_failed("no answer")
    assert not core.must_announce
    core.on_reported(WELL, 2)
    assert core.must_announce
    core.on_announcing()
    assert not core.must_announce and core.status() == ("starting", "")


@pytest.mark.parametrize("cause", ["is_credential_old", "is_successor"])
def test_instance_that_callers_know_is_announced_without_a_report(cause):
    core = checking(**{cause: True})
    core.on_check(WELL, 0)
    assert core.must_announce and core.must_resume and core.is_owner


def test_verdict_is_reported_when_it_changes_and_before_its_ttl_ends(ready):
    assert [ready.must_report(now) for now in (1, REPORT_S - 1, REPORT_S - 0.1)] == [False, False, True]
    ready.on_check(DOWN, 1)
    ready.on_report_failed("no answer")
    assert ready.must_report(2)
    ready.on_reported(DOWN, 2)
    assert not ready.must_report(3)


@pytest.mark.parametrize(
    ("verdict", "sidecar", "error", "status"),
    [
        (WELL, None, "", ("in service", "")),
        (DOWN, None, "", ("out of service", "nothing listens")),
        (WELL, {}, "", ("out of service", "its sidecar is restarting")),
        (DOWN, {"reason": "draining"}, "", ("out of service", "draining")),
        (WELL, None, "no answer", ("serving, but cut off", "failed to report its health: no answer")),
        (
            WELL,
            {"ready": True},
            "",
            ("serving, but cut off", "its sidecar reaches no server, and gets no changes"),
        ),
    ],
)
def test_status_follows_the_application_the_sidecar_and_the_registry(ready, verdict, sidecar, error, status):
    ready.on_check(verdict, 1)
    ready.on_sidecar_state(sidecar)
    ready.on_report_failed(error)
    assert ready.status() == status


def test_only_the_first_cause_ends_the_instance(ready):
    assert [ready.on_end(15), ready.on_end(2), ready.on_end()] == [True, False, False]
    assert (ready.stop_signal, ready.status()) == (15, ("stopping", ""))
    assert not ready.on_check(FAILING, 1).is_not_ready


def test_application_that_does_not_listen_is_warned_of_once_and_late():
    core = checking()
    times = (100, 99 + SILENT_S, 100 + SILENT_S, 200)
    assert [core.on_check(DOWN, now).is_not_ready for now in times] == [False, False, True, False]
    assert checking().on_check(FAILING, 0).is_not_ready


def test_planned_stop_is_not_warned_of_until_the_new_start_is_late(ready):
    ready.on_unit_stops()
    assert not ready.on_check(DOWN, 60).is_not_ready
    ready.on_unit_starts()
    assert not ready.on_check(DOWN, 59 + SILENT_S).is_not_ready
    assert ready.on_check(DOWN, 61 + SILENT_S).is_not_ready


def test_open_port_fails_the_start_only_until_a_check_has_passed():
    core, exposed = Core(), WELL._replace(exposed=("0.0.0.0:80",))
    core.on_check(DOWN, 0)
    assert core.is_open_at_start(exposed) and not core.is_open_at_start(WELL)
    for result in WELL, DOWN:
        core.on_check(result, 1)
        assert not core.is_open_at_start(exposed)


def test_exposed_port_is_warned_of_once_although_the_application_restarts(ready):
    exposed = WELL._replace(exposed=("0.0.0.0:80",))
    assert [ready.on_check(it, 1).is_exposed for it in (exposed, DOWN, exposed)] == [True, False, False]


def test_failure_that_is_due_to_load_leaves_only_an_earlier_verdict_standing(ready):
    for core, verdict in (ready, WELL), (checking(), FAILING):
        core.on_check(FAILING, 1, is_due_to_load=True)
        assert core.verdict == verdict


@pytest.mark.parametrize("verdict", [WELL, DOWN])
@pytest.mark.parametrize("error", ["", "no answer"])
def test_callers_are_warned_of_a_failing_check_that_cannot_be_reported(ready, verdict, error):
    ready.on_check(verdict, 1)
    ready.on_report_failed(error)
    assert ready.must_turn_callers_away == bool(error and verdict is DOWN)


def test_admission_is_not_done_while_a_lost_agent_keeps_the_maintenance(ready):
    ready.on_unit_stops()
    ready.on_unit_drained(["web-1"])
    assert not ready.must_end_maintenance
    ready.on_unit_starts()
    ready.on_report_failed("no answer")
    assert ready.must_report(1) and ready.maintenance_problem == "it is in maintenance (no answer)"
    ready.on_maintenance_ended()
    assert not ready.maintenance_problem


def test_drain_in_an_outage_turns_callers_away_and_leaves_no_maintenance(ready):
    ready.on_unit_stops()
    ready.on_drain(Spare.UNKNOWN, 0, 30, stops_application=True)
    ready.on_unit_drained(["web-1"])
    assert ready.must_turn_callers_away
    ready.on_unit_starts()
    assert not ready.must_turn_callers_away and not ready.maintenance_problem


MOVE_ALL, SERVE_ON, CLOSE = DrainStep


def drain_steps(core, step_s=2):
    """Ends each step after `step_s`, and returns the orders."""
    orders = []
    while core.drain:
        orders.append(core.drain)
        core.on_drain_step_ended(len(orders) * step_s)
    return orders


@pytest.mark.parametrize(
    ("spare", "stops_application", "orders", "asks_callers"),
    [
        (Spare.ALL, True, [(MOVE_ALL, 0, 30)], False),
        (Spare.SOME, True, [(SERVE_ON, 1, 29), (CLOSE, 1, 7)], True),
        (Spare.SOME, False, [(SERVE_ON, 1, 30)], True),
        (Spare.NONE, True, [(SERVE_ON, 0, 30)], True),
        (Spare.UNKNOWN, True, [(SERVE_ON, 1, 30)], True),
        (Spare.UNKNOWN, False, [], True),
    ],
)
def test_drain_begins_with_maintenance_only_if_all_callers_have_another_instance(
    ready, spare, stops_application, orders, asks_callers
):
    ready.on_drain(spare, 0, 30, stops_application=stops_application)
    assert drain_steps(ready) == orders
    assert ready.must_turn_callers_away == asks_callers
    ready.on_unit_starts()
    assert not ready.must_turn_callers_away


def test_long_request_leaves_time_to_close_within_the_drain(ready):
    ready.on_drain(Spare.SOME, 0, 30, stops_application=True)
    assert drain_steps(ready, 29)[-1] == (CLOSE, 1, 30)


@pytest.mark.parametrize("spare", Spare)
def test_drain_of_a_member_waits_for_no_request(ready, spare):
    ready.on_drain(spare, 0, 30, stops_application=True, is_member=True)
    assert drain_steps(ready) == [(SERVE_ON if spare is Spare.UNKNOWN else CLOSE, 1, 0)]


@pytest.mark.parametrize(
    ("later", "step"),
    [(Spare.ALL, MOVE_ALL), (Spare.UNKNOWN, MOVE_ALL), (Spare.SOME, SERVE_ON), (Spare.NONE, SERVE_ON)],
)
def test_instance_serves_again_once_callers_have_lost_their_other_instance(ready, later, step):
    ready.on_drain(Spare.ALL, 0, 30, stops_application=True)
    ready.on_spare(later)
    assert ready.drain.step is step
    assert ready.must_turn_callers_away == (later is not Spare.ALL)


@pytest.mark.parametrize(("failed_at", "orders"), [(1, [(SERVE_ON, 1, 30)]), (30, [])])
def test_sidecar_moves_the_callers_if_maintenance_fails_early(ready, failed_at, orders):
    ready.on_drain(Spare.ALL, 0, 30, stops_application=True)
    ready.on_drain_step_ended(failed_at, has_failed=True)
    assert drain_steps(ready) == orders


def exits(core, count, *, code=1, is_credential_old=False):
    return [core.on_sidecar_exit(code, 0, is_credential_old=is_credential_old).problem for _ in range(count)]


def test_sidecar_that_has_never_served_gets_few_starts():
    assert exits(Core(), 3) == ["", "", "the sidecar failed to start"]
    assert exits(Core(is_gateway=True), 1) == ["the gateway failed to start"]
    assert exits(Core(is_successor=True), 1) == ["the new sidecar failed to start"]
    assert exits(Core(), 1, code=2) == ["the sidecar rejected its settings"]
    assert not any(exits(Core(), 9, is_credential_old=True))


def test_sidecar_that_has_served_always_restarts(ready):
    assert not any(exits(ready, 9))
    after = [ready.on_sidecar_exit(137, ran_s, is_credential_old=False) for ran_s in (1, 60)]
    assert after == [AfterExit(delay_s=RETRY_DELAY_S), AfterExit()]
    assert exits(ready, 2, code=2) + exits(ready, 1) == ["", "", ""]


def test_sidecar_that_keeps_rejecting_its_settings_restarts_calmly_and_is_out_of_service(ready):
    after = [ready.on_sidecar_exit(2, 0, is_credential_old=False) for _ in range(4)]
    assert after == [AfterExit(delay_s=delay_s) for delay_s in (RETRY_DELAY_S, RETRY_DELAY_S, CALM_S, CALM_S)]
    assert ready.status() == ("out of service", "its sidecar rejects its settings; see its log")
    ready.on_sidecar_state(None)
    assert ready.status() == ("in service", "")


def test_refusal_ends_only_a_first_start(ready):
    assert Core().on_restart_failed("denied", is_refusal=True) is None
    retries = [ready.on_restart_failed("denied", is_refusal=True) for _ in range(2)]
    assert retries == [Retry(CALM_S, is_news=True), Retry(CALM_S, is_news=False)]
    assert ready.status() == ("out of service", "denied")
    assert ready.is_refused and not (ready.must_report(60) or ready.has_calls_to_drain)
    ready.on_restart_goes_on()
    assert ready.status() == ("in service", "")
    assert ready.must_report(1) and ready.has_calls_to_drain and not ready.is_refused


def test_new_token_is_tried_at_once_and_then_calmly(ready):
    ready.on_token_tried("first", 0)
    assert ready.must_try_token("second", 1, has_news=True)
    assert [ready.must_try_token("first", now, has_news=True) for now in (1, CALM_S)] == [False, True]


def test_token_is_looked_up_only_while_it_is_refused(ready):
    ready.on_report_failed("no answer")
    assert not ready.must_try_token("", 0, has_news=False)
    ready.on_report_failed("denied", is_refusal=True)
    assert ready.must_try_token("", 0, has_news=False)
    ready.on_reported(WELL, 1)
    assert not ready.must_try_token("", 1, has_news=False)
