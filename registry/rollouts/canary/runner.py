"""Runs canaries on the leader, which evaluates each active canary once a second.

Each update of a canary is one compare-and-set command. It fails if a user has edited the splitter or another
leader has updated the canary. A new leader has no measurements, so it measures the current step again.

A rollback takes the way back of `way_back/runner.py`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

import structlog

from weft.kernel.errors import WeftError
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.mesh.v1.mesh_pb2 import Endpoint
from weft.protocol.findings import RolloutFinding

from ...audit.event import Event, Outcome
from ...audit.log import Audit
from ...catalog.command import Stamp
from ...catalog.cross_table.canaries import splitter_and_resolver, splitter_index, update_canary
from ...catalog.cross_table.entry_rules import modify_index
from ...catalog.state import State
from ...catalog.tables.config_entries import CONFIG_ENTRIES, ConfigEntry
from ...catalog.tables.log_time import SKEW_MS, is_ahead
from ...catalog.versions import versions_in_mesh
from ...config_entries.canary import ServiceCanary, with_losers
from ...config_entries.canary_splitter import check_start
from ...config_entries.errors import InvalidEntry
from ...config_entries.inbound import parse_time_ms
from ...config_entries.kinds import encode_entry
from ...measurements.calls import FAILED, Calls
from ...measurements.failed_checks import fails_for_a_caller
from ...measurements.meter import RECENT_S, Meter
from ...measurements.monitored import Version, canary_versions
from ...measurements.sample import Sample, Trust, Witness
from ...mesh.endpoints import endpoints, has_sidecars
from ...observe.aggregator import Aggregator
from ...observe.proxies import Proxies
from ...replica.port import Log
from ...replica.writer import Writer
from ..experiments.runner import evaluate_stop_condition
from ..judge.stop_conditions import SPAN_S
from ..way_back.runner import WayBack
from .decide import Action, Decision, Observation, decide
from .losers import Losers
from .past import PreviousSteps
from .rollback import Rollback, recent_findings
from .transition import PAUSE, Transition, apply_decision, setting_of, with_findings, with_splitter_cas
from .trial import Trial

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 1.0
NAMED_MAX = 5  # versions in a reason


class Canaries:
    def __init__(
        self,
        replica: Log,
        writer: Writer,
        aggregator: Aggregator,
        proxies: Proxies,
        audit: Audit,
        monotonic: Callable[[], float],
    ) -> None:
        self._log = replica
        self._writer = writer
        self._aggregator = aggregator
        self._audit = audit
        self._monotonic = monotonic
        self._trials: dict[tuple[str, str, int], Trial] = {}  # by `_key`
        self._pasts: dict[str, PreviousSteps] = {}  # by the canary's name
        self._losers: dict[tuple[str, str, int], Losers] = {}  # by `_key`
        self.way_back = WayBack(replica.view, aggregator, proxies, self._recent_rollbacks)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            await self.tick()

    async def tick(self) -> None:
        rows = active_canaries(self._log.view()) if self._log.status().is_leader else ()
        self._sync_trials(rows)
        for row, canary in rows:
            try:
                await self._evaluate(row, canary)
            except WeftError as error:
                log.warning("canary evaluation failed; retrying", service=row.name, error=str(error))
        await self.way_back.tick()
        await self._update_losers()

    async def _update_losers(self) -> None:
        """Ends the routing that keeps calls from a version, once that version is gone."""
        state = self._log.view()
        known, self._losers = self._losers, {}
        now = self._monotonic()
        for row, canary in all_canaries(state) if self._log.status().is_leader else ():
            if not (canary.losers or known.get(_key(canary))):
                continue
            losers = self._losers[_key(canary)] = known.get(_key(canary)) or _new_losers(canary, now)
            remaining = losers.remaining(canary.losers, versions_in_mesh(state, canary.name), now)
            if remaining != canary.losers:
                move = Transition(with_losers(canary, remaining, canary.state.rejected))
                try:
                    await self._propose(state, row, canary, move)
                except WeftError as error:
                    log.warning("failed to update a canary's losers", service=canary.name, error=str(error))
                else:
                    log.info("canary's losers updated", service=canary.name, losers=list(remaining))

    def _sync_trials(self, rows: tuple[tuple[ConfigEntry, ServiceCanary], ...]) -> None:
        now = self._monotonic()
        state = self._log.view()
        self._pasts = {canary.name: self._previous_steps(canary) for _, canary in rows}
        self._trials = {
            _key(canary): self.trial(canary) or self._new_trial(state, canary) for _, canary in rows
        }
        for (name, _, _), trial in self._trials.items():
            if trial.new.has_losses:
                log.warning("canary metrics were lost; restarting the evaluation interval", service=name)
                trial.since_s = now
                trial.new.has_losses = False
        self._aggregator.meters = tuple(
            meter for trial in self._trials.values() for meter in (trial.new, trial.old)
        )

    def _previous_steps(self, canary: ServiceCanary) -> PreviousSteps:
        past = self._pasts.get(canary.name) if canary.state.step else None
        return past or PreviousSteps.from_stored(canary.state.baseline)

    def _new_trial(self, state: State, canary: ServiceCanary) -> Trial:
        new, old = canary_versions(state, canary)
        return Trial(new.target, old.target, self._monotonic(), self._previous_steps(canary))

    def trial(self, canary: ServiceCanary) -> Trial | None:
        return self._trials.get(_key(canary))

    async def _evaluate(self, row: ConfigEntry, canary: ServiceCanary) -> None:
        state = self._log.view()
        if modify_index(state, ServiceCanary.KIND, canary.name) != row.indexes.modify:
            return  # it has changed while the leader wrote another one
        seen = self.observe(state, canary)
        decision = self.decision(state, canary, seen)
        if decision.act is Action.ROLL_BACK:
            rollback = Rollback(canary, decision, self._writer, self._commit)
            await self.way_back.go(rollback, self._aggregator.now() - seen.step.new.span_s)
            return
        past = seen.step.past
        moved = canary
        if decision.act is Action.ADVANCE:
            past = seen.step.accumulate(None if canary.state.step else self._calls_before(state, canary))
            if past.baseline or past.waiting or past.open:
                moved = replace(canary, status=replace(canary.state, baseline=past.stored_baseline))
        now_ms = self._writer.now_ms()
        move = apply_decision(moved, decision, now_ms, setting_of(state, canary.name))
        if move:
            await self._commit(state, decision.act.name.lower(), move, decision.findings)
            self._pasts[canary.name] = past

    def _calls_before(self, state: State, canary: ServiceCanary) -> Sample:
        """Returns the old version's recent calls, in case it gets too few from the first step on."""
        _, old = canary_versions(state, canary)
        reports = defaultdict[Witness, Calls](Calls)
        for edge, tally in self._aggregator.calls_to({old.service}, RECENT_S).items():
            if edge.inbound or edge.target == old.target or canary.version:
                witness = Witness(edge.inbound, edge.source, "all instances")
                reports[witness] = reports[witness].plus(Calls.from_tally(tally))
        return Sample(reports, _trust_level(state, old, is_up=True))

    def _recent_rollbacks(self) -> Iterator[tuple[Rollback, RolloutFinding]]:
        for _, canary in all_canaries(self._log.view()):
            if found := recent_findings(canary, self._writer.now_ms()):
                decision = Decision(Action.ROLL_BACK, canary.state.history[-1].reason, found[:-1])
                yield Rollback(canary, decision, self._writer, self._commit), found[-1]

    async def _commit(
        self, state: State, action: str, move: Transition, findings: Sequence[RolloutFinding]
    ) -> None:
        """Fails if the canary or its splitter is no longer as in `state`."""
        row = state[CONFIG_ENTRIES].get((ServiceCanary.KIND, move.canary.name))
        assert row and isinstance(row.entry, ServiceCanary)
        move = with_findings(move, findings)
        self._log_transition(action, move.canary, *await self._propose(state, row, row.entry, move))

    async def _propose(
        self, state: State, row: ConfigEntry, canary: ServiceCanary, move: Transition
    ) -> tuple[Command, int]:
        build = partial(transition_command, state=state, row=row, canary=canary, move=move)
        command = self._writer.build_command(build)
        return command, (await self._log.propose(command)).index

    def decision(self, state: State, canary: ServiceCanary, seen: Observation) -> Decision:
        """Decides the canary's next action. Only the leader has the measurements for this."""
        decision = decide(seen.step.canary, seen)
        if decision.act is Action.ADVANCE and not (canary.state.step or canary.version):
            try:
                check_start(canary, *splitter_and_resolver(state, canary.name))
            except InvalidEntry as error:
                return Decision(Action.END, f"the canary failed to start: {error}")
        if canary.version and (note := _note_on_versions(state, canary, decision, seen)):
            decision = replace(decision, reason=f"{decision.reason}; {note}")
        if (trial := self.trial(canary)) and (peer_calls := trial.new.peer_calls):
            reason = f"{decision.reason}; judged without {peer_calls} calls from peers"
            return replace(decision, reason=reason)
        return decision

    def observe(self, state: State, canary: ServiceCanary) -> Observation:
        trial = self.trial(canary) or self._new_trial(state, canary)
        now = self._monotonic()
        trial.since_s = max(trial.since_s, self._aggregator.resumed_s())
        (new, old) = canary_versions(state, canary)
        is_up = has_instances(state, new) or _serves_unchecked(state, new, trial.new, now)
        new_trust = _trust_level(state, new, is_up=is_up)
        old_trust = _trust_level(state, old, is_up=True)
        return Observation(
            self._waited_s(canary, trial.watched_s(now)),
            splitter_index(state, canary),
            is_up,
            trial.measure(canary, now, new_trust, old_trust),
            *self._check_stop_conditions(canary),
            fails_checks=self._fails_checks(state, new),
        )

    def _fails_checks(self, state: State, version: Version) -> bool:
        failed = self._aggregator.store.gauges.failed_checks()
        return version.subset is not None and fails_for_a_caller(
            state, version.service, version.subset, failed
        )

    def _waited_s(self, canary: ServiceCanary, watched_s: float) -> float:
        now_ms = self._writer.now_ms()
        since_ms = parse_time_ms(canary.state.since, "Since")
        settled_ms = self._writer.settled_time_ms()
        # If the wall clock has jumped, the jump must not count as time waited.
        if settled_ms < now_ms - SKEW_MS or is_ahead(since_ms, now_ms):
            return max((settled_ms - since_ms) / 1000, watched_s)
        return (now_ms - since_ms) / 1000

    def _check_stop_conditions(self, canary: ServiceCanary) -> tuple[str, str]:
        """Returns the first stop condition that is met, and the first that lacks measurements ("" if none).
        The texts omit the measured values, because not every reader of the canary may see those."""
        findings = [
            evaluate_stop_condition(self._aggregator, condition, canary.name)
            for condition in canary.conditions
        ]
        met = (finding for finding in findings if finding.is_met)
        blind = (finding for finding in findings if self._aggregator.coverage(finding.service, SPAN_S).gap)
        return next((str(finding.condition) for finding in met), ""), next(
            (str(finding.condition) for finding in blind), ""
        )

    def _log_transition(self, act: str, canary: ServiceCanary, command: Command, index: int) -> None:
        event = canary.state.history[-1]
        log.info("canary updated", service=canary.name, action=act, weight=event.weight, reason=event.reason)
        self._audit.record(
            Event(
                f"canary {act}",
                Outcome.DONE,
                resource=f"/v1/config/{ServiceCanary.KIND}/{canary.name}",
                index=index,
                request_id=command.request_id.hex(),
                detail={"reason": event.reason, "subset": canary.candidate, "weight": event.weight},
                command=command,
            )
        )


def all_canaries(state: State) -> list[tuple[ConfigEntry, ServiceCanary]]:
    rows = state[CONFIG_ENTRIES].prefix((ServiceCanary.KIND,))
    return [(row, row.entry) for row in rows if isinstance(row.entry, ServiceCanary)]


def active_canaries(state: State) -> tuple[tuple[ConfigEntry, ServiceCanary], ...]:
    """Canaries that are running or paused."""
    return tuple((row, canary) for row, canary in all_canaries(state) if canary.is_active)


def transition_command(
    stamp: Stamp, state: State, row: ConfigEntry, canary: ServiceCanary, move: Transition
) -> Command:
    """Builds the command that updates a canary. It fails if the canary or its splitter has changed since."""
    move = with_splitter_cas(move, splitter_and_resolver(state, canary.name)[0])
    return update_canary(
        stamp,
        encode_entry(move.canary),
        row.indexes.modify,
        splitter=move.splitter,
        drop_splitter=move.drops,
        expected_splitter_index=canary.state.splitter_index,
    )


def has_instances(state: State, version: Version) -> bool:
    return any(endpoint.healthy for endpoint in _endpoints_of(state, version))


def _serves_unchecked(state: State, version: Version, meter: Meter, now_s: float) -> bool:
    """Whether the version has instances of unknown health, as their agent is down, and recent good calls."""
    has_unknown = any(endpoint.is_unknown for endpoint in _endpoints_of(state, version))
    return has_unknown and meter.recent(now_s, Trust.BOTH_SIDES).count(FAILED).good > 0


def _endpoints_of(state: State, version: Version) -> Sequence[Endpoint]:
    return () if version.subset is None else endpoints(state, version.service, version.subset).endpoints


def _note_on_versions(state: State, canary: ServiceCanary, decision: Decision, seen: Observation) -> str:
    if not seen.has_instances:  # the deploy may have spelt the version differently
        running = sorted({*versions_in_mesh(state, canary.name).values()})
        return (
            ""
            if canary.version in running
            else f"the instances have {', '.join(running[:NAMED_MAX]) or 'gone'}"
        )
    if decision.act is Action.ROLL_BACK and not has_instances(state, canary_versions(state, canary)[1]):
        return "it still gets calls, until another version has a healthy instance"
    return ""


def _new_losers(canary: ServiceCanary, now_s: float) -> Losers:
    rejected = canary.version if canary.version in canary.losers else ""
    return Losers(now_s, rejected, is_awaited=not canary.state.step)


def _key(canary: ServiceCanary) -> tuple[str, str, int]:
    """Changes with each event but a pause, which keeps the step's measurements."""
    events = (f"{event.at} {event.event}" for event in reversed(canary.state.history) if event.event != PAUSE)
    return canary.name, next(events, ""), canary.state.step


def _trust_level(state: State, version: Version, *, is_up: bool) -> Trust:
    """Chooses whose reports about the version count. If it is down, a single caller's failures suffice."""
    if not has_sidecars(state, version.service):
        return Trust.SEVERAL_CALLERS
    return Trust.BOTH_SIDES if is_up else Trust.ONE_CALLER
