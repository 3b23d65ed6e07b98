"""Runs canaries on the leader, which evaluates each active canary once a second.

Each update of a canary is one compare-and-set command. It fails if a user has edited the splitter or another
leader has updated the canary. A new leader has no measurements, so it measures the current step again.

A rollback is checked before and after. If the old version is the worse place, the canary stays at its step.
If that version is only down, the rollback follows once it has returned.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple

import structlog

from weft.kernel.errors import WeftError
from weft.pb.catalog.v1.command_pb2 import Command
from weft.pb.mesh.v1.mesh_pb2 import Endpoint

from ...audit.event import Event, Outcome
from ...audit.log import Audit
from ...catalog.apply import dry_run
from ...catalog.command import Stamp
from ...catalog.cross_table.canaries import SPLITTER, splitter_and_resolver, update_canary
from ...catalog.cross_table.entry_rules import modify_index
from ...catalog.state import State
from ...catalog.tables.config_entries import CONFIG_ENTRIES, ConfigEntry
from ...catalog.tables.log_time import SKEW_MS, is_ahead
from ...config_entries.canary import ServiceCanary
from ...config_entries.canary_splitter import check_start
from ...config_entries.errors import InvalidEntry
from ...config_entries.inbound import parse_time_ms
from ...config_entries.kinds import encode_entry
from ...config_entries.routing import ServiceSplitter
from ...measurements.evidence import Trust
from ...measurements.failed_checks import fails_for_a_caller
from ...measurements.meter import Meter
from ...measurements.monitored import Version, canary_versions
from ...mesh.endpoints import endpoints, has_sidecars
from ...observe.aggregator import Aggregator
from ...observe.traffic import compute_in_slices
from ...replica.port import Log
from ...replica.writer import Writer
from ..experiments.runner import evaluate_stop_condition
from ..judge.sentences import A_PERSON_MUST_DECIDE, NO_DESTINATION, UNLESS_IT_RETURNS, worse_at
from ..judge.stop_conditions import SPAN_S
from ..way_back.destinations import Move, find_move
from ..way_back.step_check import RETURN_S, StepCheck
from .decide import Action, Decision, Observation, decide
from .transition import Transition, apply_decision, halt_canary, with_splitter_cas
from .trial import PreviousSteps, Trial

log = structlog.get_logger(__name__)

POLL_INTERVAL_S = 1.0


class _Rollback(NamedTuple):
    """An automatic rollback that the leader still checks."""

    check: StepCheck
    modify_index: int  # of the canary after it
    splitter: ServiceSplitter  # as it was before


class _Postponed(NamedTuple):
    """A rollback that waits for the old version."""

    decision: Decision
    calls: Move
    modify_index: int  # of the stuck canary
    until_s: float


class Canaries:
    def __init__(
        self,
        replica: Log,
        writer: Writer,
        aggregator: Aggregator,
        audit: Audit,
        monotonic: Callable[[], float],
    ) -> None:
        self._log = replica
        self._writer = writer
        self._aggregator = aggregator
        self._audit = audit
        self._monotonic = monotonic
        self._trials: dict[tuple[str, str], Trial] = {}  # by the canary's name and its `state.since`
        self._pasts: dict[str, PreviousSteps] = {}  # by the canary's name
        self._rollbacks: dict[str, _Rollback] = {}  # likewise
        self._postponed: dict[str, _Postponed] = {}  # likewise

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
        for name, rollback in list(self._rollbacks.items()):
            try:
                await self._check_rollback(name, rollback)
            except WeftError as error:
                log.warning("failed to check a canary's rollback; retrying", service=name, error=str(error))

    def _sync_trials(self, rows: "tuple[tuple[ConfigEntry, ServiceCanary], ...]") -> None:
        now = self._monotonic()
        state = self._log.view()
        current = {(row.name, row.indexes.modify) for row, _ in rows}
        self._postponed = {
            name: postponed
            for name, postponed in self._postponed.items()
            if (name, postponed.modify_index) in current and now < postponed.until_s
        }
        self._pasts = {canary.name: self._previous_steps(canary) for _, canary in rows}
        self._trials = {
            _key(canary): self.trial(canary) or self._new_trial(state, canary) for _, canary in rows
        }
        for (name, _), trial in self._trials.items():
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
        seen = self.observe(state, canary)
        decision = self.decision(state, canary, seen)
        postponed = self._postponed.get(canary.name)
        if postponed and decision.act is Action.HOLD and postponed.calls.can_arrive(state):
            decision = postponed.decision
        past = seen.step.past
        moved = canary
        if decision.act is Action.ADVANCE:
            past = seen.step.accumulate()
            if past.baseline or past.waiting or past.open:
                moved = replace(canary, status=replace(canary.state, baseline=past.stored_baseline))
        now_ms = self._writer.now_ms()
        move = apply_decision(moved, decision, now_ms, *splitter_and_resolver(state, canary.name))
        if move is None:
            return
        check = None
        splitter, _ = splitter_and_resolver(state, canary.name)
        if decision.act is Action.ROLL_BACK and splitter:
            after = dry_run(state, self._build_command(state, row, canary, move))
            calls = await compute_in_slices(find_move(state, after, [(SPLITTER, canary.name)]))
            if calls.ends_nowhere:
                why = f"{UNLESS_IT_RETURNS}, {A_PERSON_MUST_DECIDE}"
                reason = f"not rolled back, as {NO_DESTINATION}; {why}; {decision.reason}"
                index = await self._halt(state, row, splitter, reason)
                self._postponed[canary.name] = _Postponed(
                    decision, calls, index, self._monotonic() + RETURN_S
                )
                return
            if calls.destinations:
                check = StepCheck(self._aggregator, calls, self._aggregator.now() - seen.step.span_s)
        index = await self._commit(state, row, canary, decision, move)
        self._pasts[canary.name] = past
        if check and splitter:
            self._rollbacks[canary.name] = _Rollback(check, index, splitter)

    async def _check_rollback(self, name: str, rollback: _Rollback) -> None:
        """Puts the splitter back if the rollback has made things worse, and nobody has stepped in since."""
        state = self._log.view()
        row = state[CONFIG_ENTRIES].get((ServiceCanary.KIND, name))
        if row is None or row.indexes.modify != rollback.modify_index or rollback.check.is_over:
            self.keep_rollback(name)
            return
        assert isinstance(row.entry, ServiceCanary)
        is_unedited = modify_index(state, SPLITTER, name) == row.entry.state.splitter_index
        if is_unedited and (worse := rollback.check.find_harm(state)):
            if rollback.check.move.can_return(state):
                why = f"{A_PERSON_MUST_DECIDE}: the rollback was put back, as {worse_at(worse)}"
                await self._halt(
                    state, row, rollback.splitter, f"{why}; {row.entry.state.history[-1].reason}"
                )
            else:
                log.error("a rollback has made things worse", service=name, error=worse_at(worse))
            self.keep_rollback(name)

    def keep_rollback(self, name: str) -> None:
        """Ends the check of a canary's rollback, so that it will not be put back."""
        self._rollbacks.pop(name, None)

    async def _halt(self, state: State, row: ConfigEntry, splitter: ServiceSplitter, reason: str) -> int:
        assert isinstance(row.entry, ServiceCanary)
        move = halt_canary(row.entry, reason, self._writer.now_ms(), splitter)
        index = await self._commit(state, row, row.entry, Decision(Action.HALT, reason), move)
        log.error("canary is stuck", service=row.name, error=reason)
        return index

    def _build_command(
        self, state: State, row: ConfigEntry, canary: ServiceCanary, move: Transition
    ) -> Command:
        return self._writer.build_command(lambda stamp: transition_command(stamp, state, row, canary, move))

    async def _commit(
        self, state: State, row: ConfigEntry, canary: ServiceCanary, decision: Decision, move: Transition
    ) -> int:
        command = self._build_command(state, row, canary, move)
        result = await self._log.propose(command)
        self._log_transition(canary, decision, move, command, result.index)
        return result.index

    def decision(self, state: State, canary: ServiceCanary, seen: Observation) -> Decision:
        """Decides the canary's next action. Only the leader has the measurements for this."""
        decision = decide(seen.step.canary, seen)
        if decision.act is Action.ADVANCE and not canary.state.step:
            try:
                check_start(canary, *splitter_and_resolver(state, canary.name))
            except InvalidEntry as error:
                return Decision(Action.END, f"the canary failed to start: {error}")
        if (trial := self.trial(canary)) and (peer_calls := trial.new.peer_calls):
            reason = f"{decision.reason}; judged without {peer_calls} calls from peers"
            return replace(decision, reason=reason)
        return decision

    def observe(self, state: State, canary: ServiceCanary) -> Observation:
        trial = self.trial(canary) or self._new_trial(state, canary)
        now = self._monotonic()
        (new, old) = canary_versions(state, canary)
        is_up = has_instances(state, new) or _serves_unchecked(state, new, trial.new, now)
        new_trust = _trust_level(state, new, is_up=is_up)
        old_trust = _trust_level(state, old, is_up=True)
        return Observation(
            self._waited_s(canary, now - trial.since_s),
            modify_index(state, SPLITTER, canary.name),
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

    def _log_transition(
        self, canary: ServiceCanary, decision: Decision, move: Transition, command: Command, index: int
    ) -> None:
        act = decision.act.name.lower()
        weight = move.canary.state.history[-1].weight
        log.info("canary updated", service=canary.name, action=act, weight=weight, reason=decision.reason)
        self._audit.record(
            Event(
                f"canary {act}",
                Outcome.DONE,
                resource=f"/v1/config/{ServiceCanary.KIND}/{canary.name}",
                index=index,
                request_id=command.request_id.hex(),
                detail={"reason": decision.reason, "subset": canary.subset, "weight": weight},
                command=command,
            )
        )


def active_canaries(state: State) -> tuple[tuple[ConfigEntry, ServiceCanary], ...]:
    """Canaries that are running or paused."""
    rows = state[CONFIG_ENTRIES].prefix((ServiceCanary.KIND,))
    entries = ((row, row.entry) for row in rows)
    return tuple(
        (row, entry) for row, entry in entries if isinstance(entry, ServiceCanary) and entry.is_active
    )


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
    return has_unknown and meter.recent(now_s).reconcile(Trust.BOTH_SIDES).failures.good > 0


def _endpoints_of(state: State, version: Version) -> Sequence[Endpoint]:
    return () if version.subset is None else endpoints(state, version.service, version.subset).endpoints


def _key(canary: ServiceCanary) -> tuple[str, str]:
    return canary.name, canary.state.since


def _trust_level(state: State, version: Version, *, is_up: bool) -> Trust:
    """Chooses whose reports about the version count. If it is down, a single caller's failures suffice."""
    if not has_sidecars(state, version.service):
        return Trust.SEVERAL_CALLERS
    return Trust.BOTH_SIDES if is_up else Trust.ONE_CALLER
