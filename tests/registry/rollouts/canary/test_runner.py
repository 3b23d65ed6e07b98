"""Who moves a canary, what is told of it, and that a leader of a moment ago does nothing."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from registry.audit.event import Event, Outcome
from registry.audit.log import NullAudit
from registry.catalog.tables.config_entries import read_config_entry
from registry.config_entries.canary import ServiceCanary
from registry.measurements.calls import FAILED
from registry.measurements.gauges import Sample
from registry.measurements.reporter import Report
from registry.measurements.tally import Edge, Tally
from registry.measurements.wire import parse_sidecar_calls
from registry.rollouts.canary import runner as operator
from registry.rollouts.canary.decide import Action, Decision
from tests.registry.api.mesh.reporting import ReportingSidecars, follower_of, to, told, trouble
from tests.support.control_plane.canaries import CANARY, SPLITTER, V2, V2_ITSELF, bad, prepared, write
from tests.support.control_plane.canary_steps import canary, step_of
from tests.support.control_plane.registry import Client, running_registry
from tests.support.control_plane.tallies import latencies
from tests.support.faults.clocks import DAY_S, moved_system_clock


class Recorder(NullAudit):
    def __init__(self) -> None:
        self.events: list[Event] = []

    def record(self, event: Event) -> None:
        self.events.append(event)


def leads(client: Client, monkeypatch: pytest.MonkeyPatch) -> Callable[[bool], None]:
    """Makes this server believe that it leads, or does not."""
    real = client.registry.log.status

    def become(leader: bool) -> None:
        monkeypatch.setattr(client.registry.log, "status", lambda: real()._replace(is_leader=leader))

    return become


def decided(client: Client) -> Decision:
    canaries, state = client.registry.canaries, client.registry.log.view()
    return canaries.decision(state, canary(client), canaries.observe(state, canary(client)))


async def test_only_leader_advances_canary_and_losing_leadership_clears_measurements(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_registry() as client:
        become, canaries = leads(client, monkeypatch), client.registry.canaries
        await prepared(client)
        become(False)
        await write(client, CANARY, Interval="1h")
        await canaries.tick()
        assert canary(client).state.step == 0
        become(True)
        await canaries.tick()
        assert canary(client).state.step == 1
        await canaries.tick()
        client.registry.aggregator.add_calls(iter([(V2, bad()), (V2_ITSELF, bad())]))
        assert canaries.observe(client.registry.log.view(), canary(client)).step.new.count(FAILED).bad == 3
        become(False)
        await canaries.tick()
        assert client.registry.aggregator.meters == ()
        become(True)
        await canaries.tick()
        assert canaries.observe(client.registry.log.view(), canary(client)).step.new.count(FAILED).bad == 0


async def test_canary_counts_shed_calls_as_failures_but_no_hand_backs() -> None:
    async with running_registry() as client:
        await prepared(client)
        await write(client, CANARY, Interval="1h")
        canaries = client.registry.canaries
        await canaries.tick()
        await canaries.tick()
        report = told(to("orders", ok=10, failed=3, reasons={"overloaded": 3}, handed_back=50))
        ((_, calls),) = parse_sidecar_calls(report, "web")
        client.registry.aggregator.add_calls(iter([(V2, calls), (V2_ITSELF, calls)]))
        failures = canaries.observe(client.registry.log.view(), canary(client)).step.new.count(FAILED)
        assert (failures.good, failures.bad) == (10, 3)


async def test_each_canary_transition_is_audited(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_registry() as client:
        audit = Recorder()
        monkeypatch.setattr(client.registry.canaries, "_audit", audit)
        await prepared(client)
        await write(client, CANARY, Interval="1h")
        while canary(client).state.step == 0:
            await client.registry.canaries.tick()
        await client.registry.canaries.tick()
        client.registry.aggregator.add_calls(iter([(V2, bad()), (V2_ITSELF, bad())] * 2))
        await client.registry.canaries.tick()
        assert canary(client).state.phase == "rolled-back"
        told = [(it.operation, it.outcome, it.resource, it.detail["weight"]) for it in audit.events]
        resource = "/v1/config/service-canary/orders"
        assert told == [
            ("canary advance", Outcome.DONE, resource, 10.0),
            ("canary roll_back", Outcome.DONE, resource, 0.0),
        ]
        last = audit.events[-1]
        assert "6 of 6 calls failed" in str(last.detail["reason"])
        assert last.index == read_config_entry(client.registry.log.view(), ServiceCanary.KIND, "orders").index


async def test_manual_splitter_edit_is_still_detected_at_final_canary_step(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_registry() as client:
        await step_of(client)
        await write(client, SPLITTER, Splits=[{"Weight": 100, "ServiceSubset": "v2"}])
        with monkeypatch.context() as patch:  # as the leader had decided just before the edit
            patch.setattr(operator, "decide", lambda *_: Decision(Action.FINISH, "good"))
            await client.registry.canaries.tick()
        await client.registry.canaries.tick()
        assert canary(client).state.phase == "ended"


async def test_follower_forwards_open_stream_counts() -> None:
    async with running_registry() as client:
        found, (follower, _) = await step_of(client), follower_of(ReportingSidecars(client))
        streams = Tally()
        streams.open = 12
        for _ in range(2):
            follower.on_sidecar_report(Report([(V2, streams), (V2_ITSELF, streams)], []), Sample(1, 1, {}))
        await follower.tick()
        assert (
            client.registry.canaries.observe(client.registry.log.view(), found).step.new.by_callers.open == 12
        )


async def test_unhealthy_canary_is_rolled_back_on_reports_of_single_caller() -> None:
    """Its own sidecars tell nothing any more, but the registry finds them sick."""
    async with running_registry() as client:
        await step_of(client)
        client.registry.aggregator.add_calls(iter([(V2, Tally(100, 100))]))
        assert decided(client).act is Action.HOLD
        await client.put("/v1/agent/service/maintenance/orders?enable=true")
        decision = decided(client)
        assert decision.act is Action.ROLL_BACK, decision


async def test_connect_native_canary_is_evaluated_from_caller_reports() -> None:
    async with running_registry() as client:
        found = await step_of(client)
        await client.register({"Name": "orders", "Port": 1, "Connect": {"Native": True}})
        await client.put("/v1/agent/service/deregister/orders-sidecar-proxy")
        client.registry.aggregator.add_calls(iter([(V2, Tally(50))]))
        assert client.registry.canaries.observe(client.registry.log.view(), found).step.new.confirmed == 50


@pytest.mark.invariant("peer-names")
async def test_decision_notes_that_peer_calls_were_excluded() -> None:
    async with running_registry() as client:
        await step_of(client)
        client.registry.aggregator.add_calls(iter([(V2_ITSELF._replace(source="web@east"), Tally(100, 100))]))
        decision = decided(client)
        assert decision.act is Action.HOLD
        assert decision.reason.endswith("; judged without 100 calls from peers")


@pytest.mark.parametrize("days", [200, -200])
async def test_clock_jump_does_not_count_as_wait_time(monkeypatch: pytest.MonkeyPatch, days: int) -> None:
    clock = moved_system_clock(monkeypatch)
    async with running_registry() as client:
        found = await step_of(client)
        clock.ahead_s, clock.passed_s = days * DAY_S, 1800
        seen = client.registry.canaries.observe(client.registry.log.view(), found)
        assert round(seen.waited_s / 600) == 3


def calls_of(client: Client, subset: str, tally: Tally) -> None:
    edges = (it._replace(target=it.target.replace("v2", subset)) for it in (V2, V2_ITSELF))
    client.registry.aggregator.add_calls((it, tally) for it in edges)


@pytest.mark.parametrize(("stalled_s", "act"), [(0, Action.ADVANCE), (20, Action.HOLD)])
async def test_a_stall_of_the_leader_does_not_count_towards_a_step(monkeypatch, stalled_s, act):
    clock = moved_system_clock(monkeypatch)
    async with running_registry() as client:
        await step_of(client)
        for subset in "v1", "v2":
            calls_of(client, subset, Tally(200, 0, latencies({0.0004: 200})))
        clock.passed_s = 3601
        client.registry.aggregator._lag_s = lambda: stalled_s
        assert decided(client).act is act
        clock.passed_s += 3611
        assert decided(client).act is Action.ADVANCE


async def test_new_leader_compares_canary_with_stored_baseline_of_old_version(monkeypatch):
    async with running_registry() as client:
        become, canaries = leads(client, monkeypatch), client.registry.canaries
        await prepared(client)
        await write(client, CANARY, Interval="1h", Steps=[100])
        await canaries.tick()
        calls_of(client, "v1", Tally(200, 0, latencies({0.0004: 200})))
        await canaries.tick()
        assert canary(client).state.step == 1
        for is_leader in (False, True):
            become(is_leader)
            await canaries.tick()
        not_found = Tally(50, 0, latencies({0.0004: 50}))
        not_found.client_errors = 50
        calls_of(client, "v2", not_found)
        await canaries.tick()
        assert (
            "50 of 50 calls got a 4xx answer (100.0%), against 0.0%"
            in canary(client).state.history[-1].reason
        )
        assert not canary(client).state.baseline


async def test_stop_condition_on_downstream_service_rolls_back_canary():
    async with running_registry() as client:
        await step_of(client)
        await write(client, CANARY, Interval="1h", StopIf=["web error-rate>5%"])
        assert "web" in client.registry.aggregator.rules.monitored(client.registry.log.view()).watched
        assert decided(client).reason == "the stop condition web error-rate>5% cannot be judged"
        client.registry.aggregator.add_calls(
            iter([(Edge(True, "shop", "web", reporter="web-1"), Tally(50, 10))])
        )
        assert decided(client) == Decision(Action.ROLL_BACK, "the stop condition web error-rate>5% is met")


async def test_canary_waits_and_rolls_back_while_all_instances_fail_a_callers_check():
    async with running_registry() as client:
        found, mesh = await step_of(client), ReportingSidecars(client)
        await mesh.sidecar("orders", "second")
        web = await mesh.sidecar("web")
        failed = [trouble("orders", it, state="check_failed") for it in ("orders", "second")]
        held = Decision(Action.HOLD, "every instance of v2 fails a caller's health check")
        web.tells(told(instances=failed))
        assert decided(client) == held
        seen = client.registry.canaries.observe(client.registry.log.view(), found)
        assert operator.decide(found, replace(seen, waited_s=DAY_S)).act is Action.ROLL_BACK
        web.tells(told(instances=failed[:1]))
        assert decided(client) != held
        await mesh.intend("web", "orders", "deny")
        web.tells(told(instances=failed))
        assert decided(client) != held


async def test_pause_keeps_the_figures_of_the_step_and_a_resume_starts_it_again() -> None:
    async def requests_after(command: str) -> int:
        await client.put(f"/v1/mesh/canary/{command}/orders")
        await client.registry.canaries.tick()
        return (await client.get("/v1/mesh/canaries"))[0]["Live"]["Requests"]

    async with running_registry() as client:
        await step_of(client)
        client.registry.aggregator.add_calls(iter([(V2, Tally(7)), (V2_ITSELF, Tally(7))]))
        assert (await requests_after("pause"), await requests_after("resume")) == (7, 0)


async def test_running_canary_tells_that_a_route_bypasses_its_weight() -> None:
    async with running_registry() as client:
        await step_of(client)
        assert "MostWeight" not in (await client.get("/v1/mesh/canaries"))[0]
        routes = [{"Match": {"HTTP": {"PathPrefix": "/"}}, "Destination": {"ServiceSubset": "v1"}}]
        await write(client, {"Kind": "service-router", "Name": "orders", "Routes": routes})
        (shown,) = await client.get("/v1/mesh/canaries")
        assert (shown["Weight"], shown["LeastWeight"], shown["MostWeight"]) == (10, 0, 0)
