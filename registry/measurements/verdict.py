"""Rates the health of the calls between two services, and finds the rule or experiment that explains it."""

from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import partial
from typing import NamedTuple

import orjson

from weft.kernel.outcomes import GIVEN_UP_S
from weft.protocol.peers import split_qualified

from ..catalog.state import State
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.experiments import EXPERIMENTS_BY_SERVICE
from ..config_entries.inbound import ServiceFaults, ServiceRateLimits
from .calls import FAILED
from .failed_checks import FailedChecks
from .flows import Figures, Flow
from .reasons import DENIED, EGRESS_DENIED, FAULT, NO_INSTANCE, RATE_LIMITED, REFUSALS
from .reporter import CatalogCache, is_in_mesh, is_placeholder

NOTABLE = 0.01  # the share of bad calls at which a flow is degraded
FAILING = 0.05  # the share at which it is failing
SLOW = 0.25  # the share of slow calls at which a flow is degraded
SLOW_CALLS_MIN = 10
BLOCKED_MIN = 3  # fewer unusual waits only rank an edge, because they may be a new worker or one long query


class Health(IntEnum):
    """Health states, from worst to best. Only a service or an instance can be DOWN, not a flow."""

    DOWN = 0
    FAILING = 1
    DEGRADED = 2
    FORBIDDEN = 3  # calls succeed although the intentions forbid them
    REFUSED = 4
    DENIED = 5
    OK = 6
    IDLE = 7
    UNKNOWN = 8  # no call is known, but reports are missing

    @property
    def label(self) -> str:
        return self.name.lower()


RULED_REASONS = DENIED, RATE_LIMITED, FAULT
"""The reasons for which a rule makes a sidecar answer a call itself."""

# Each state's own reason comes first. A window can have calls of all three kinds.
_REASONS_BY_HEALTH = {
    Health.FAILING: (FAULT, DENIED, RATE_LIMITED),
    Health.DEGRADED: (FAULT, DENIED, RATE_LIMITED),
    Health.REFUSED: (RATE_LIMITED, DENIED),
    Health.DENIED: (DENIED,),
}


class Cause(NamedTuple):
    """An intention, experiment or config entry that the sidecars of `service` apply."""

    kind: str
    name: str
    service: str
    action: str = ""
    source: str = ""  # of an intention
    destination: str = ""  # likewise
    last_change: int = 0  # of a past rule: the number of the newest change of any entry at its time

    def __str__(self) -> str:
        if self.kind == "default":
            return f"no intention matches, and the default is {self.action}"
        verb = {"allow": " allows", "deny": " denies", "permissions": " has permissions", "": ""}[self.action]
        return f"{self.kind} {self.name}{verb}"


class HealthEvaluator:
    """Rates the health of flows, using one catalog state. `past_ms` is the Unix ms span of past flows. A
    changed intention affects a live flow's health at once, even while its counts include earlier calls."""

    def __init__(
        self, state: State, rules: CatalogCache, checks: FailedChecks, past_ms: tuple[int, int] | None = None
    ) -> None:
        self._state = state
        self._rules = rules
        self._checks = checks
        self._past_ms = past_ms

    def health(self, flow: Flow) -> Health:
        action = "" if self._past_ms else self._intention_action(flow)
        health = health_of(flow.figures, is_allowed=action == "allow")
        if action != "deny" and self.fails_checks(flow):
            return min(health, Health.DEGRADED) if flow.figures.requests else Health.FAILING
        if action != "deny" or health is Health.IDLE:
            return health
        can_still_fail = health <= Health.DEGRADED and len({arrival[0] for arrival in flow.arrivals}) > 1
        return health if can_still_fail else Health.DENIED

    def fails_checks(self, flow: Flow) -> bool:
        """Whether the flow's caller sees the health check fail at every instance of the destination.

        It is always False for a past time, because the history does not record which instances there were.
        """
        return not self._past_ms and self._checks.all_fail(flow.source, flow.destination)

    def _intention_action(self, flow: Flow) -> str:
        service = flow.arrivals[0][0]
        if not intentions_apply(self._state, flow.source, service) or service in self.dead_ends(flow):
            return ""
        return self._rules.decide(self._state, flow.source, service).action

    def dead_ends(self, flow: Flow) -> Sequence[str]:
        return flow.dead_ends if self._past_ms else dead_ends(flow, partial(is_in_mesh, self._state))

    def find_cause(self, flow: Flow, health: Health) -> Cause | None:
        """A past flow gets the rule that the history has kept, so that no later change alters its story."""
        is_failure = health in (Health.FAILING, Health.DEGRADED)
        if is_failure and (experiment := self._find_experiment(flow.source, flow.arrivals[0][0])):
            return experiment
        reasons = [reason for reason in _REASONS_BY_HEALTH.get(health, ()) if reason in flow.figures.reasons]
        if self._past_ms:
            return next((Cause(*flow.rules[reason]) for reason in reasons if reason in flow.rules), None)
        if is_failure or (health is Health.REFUSED and "unauthenticated" not in flow.figures.reasons):
            return next(filter(None, (self.rule_behind(flow, reason) for reason in reasons)), None)
        return self._find_intention(flow, denies=health in (Health.DENIED, Health.FORBIDDEN))

    def rule_behind(self, flow: Flow, reason: str) -> Cause | None:
        """Returns the intention or config entry of this catalog that can cause one of RULED_REASONS."""
        if reason == DENIED:
            return self._find_intention(flow, denies=True)
        kind = ServiceFaults.KIND if reason == FAULT else ServiceRateLimits.KIND
        return self._find_entry(kind, flow.arrivals[0][0])

    def _find_intention(self, flow: Flow, *, denies: bool) -> Cause | None:
        service = flow.arrivals[0][0]
        if not intentions_apply(self._state, flow.source, service):
            return None
        action, row, _ = self._rules.decide(self._state, flow.source, service)
        if action == ("allow" if denies else "deny"):
            return None  # the current intention was not the one in force during these calls
        if row is None:
            return Cause("default", f"default {action}", service, action)
        return Cause(
            "intention", f"{row.source} => {row.destination}", service, action, row.source, row.destination
        )

    def _find_entry(self, kind: str, service: str) -> Cause | None:
        return Cause(kind, service, service) if (kind, service) in self._state[CONFIG_ENTRIES] else None

    def _find_experiment(self, source: str, service: str) -> Cause | None:
        for row in self._state[EXPERIMENTS_BY_SERVICE].prefix((service,)):
            past = self._past_ms
            ran = row.started_ms <= past[1] and (row.ended_ms or row.ends_ms) >= past[0] if past else row.runs
            sources = (orjson.loads(row.fault).get("Match") or {}).get("Sources")
            if ran and (not sources or source in sources):
                return Cause("experiment", row.name, service)
        return None


def intentions_apply(state: State, source: str, service: str) -> bool:
    return not (
        is_placeholder(state, source) or is_placeholder(state, service) or split_qualified(service)[1]
    )


def dead_ends(flow: Flow, is_known: Callable[[str], bool]) -> Sequence[str]:
    """Returns the flow's destinations that are not in the mesh, if calls failed for lack of an instance."""
    if NO_INSTANCE not in flow.figures.reasons:
        return ()
    return sorted({service for service, _, _ in flow.arrivals if not is_known(service)})


def failure_level(figures: Figures) -> Health | None:
    # Nearly all flows end here, several times in each step.
    if not (figures.bad or figures.stalled or figures.slow or figures.unusual_waits):
        return None
    calls = figures.calls
    failed = calls.share(FAILED).value
    if calls.hung or failed >= FAILING:
        return Health.FAILING
    return Health.DEGRADED if failed >= NOTABLE or is_slow(figures) or is_blocked(figures) else None


def is_blocked(figures: Figures) -> bool:
    return figures.unusual_waits >= BLOCKED_MIN


def is_slow(figures: Figures, share: float = SLOW) -> bool:
    return figures.slow >= max(SLOW_CALLS_MIN, figures.requests * share)


def health_of(figures: Figures, *, is_allowed: bool = False) -> Health:
    """Classifies a flow's health. Ignores denials if `is_allowed`, meaning that calls are allowed by now."""
    if sick := failure_level(figures):
        return sick
    if not figures.requests:
        is_full = figures.queued or figures.handed_back
        has_traffic = figures.open or figures.request_bytes or figures.response_bytes
        return Health.OK if is_full or has_traffic else Health.IDLE
    if figures.reasons or figures.refused:
        if figures.refused - _denied_count(figures) >= figures.requests * NOTABLE:
            return Health.REFUSED
        if was_denied(figures) and not is_allowed:
            return Health.DENIED
    return Health.OK


def was_denied(figures: Figures) -> bool:
    """Whether a notable share of the calls was denied, even if the flow is OK now."""
    return _denied_count(figures) >= max(1, figures.requests * NOTABLE)


def explain_health(
    figures: Figures,
    health: Health,
    rule: Cause | None = None,
    *,
    is_allowed: bool = False,
    forbidden: int = 0,
) -> str:
    """Explains the health in one line, with its cause first. `is_allowed` is as in `health_of`.

    `forbidden` is the number of further calls, which succeeded although the intentions forbid them.
    """
    of_all = f"of {figures.requests:,} calls"
    denied = _denied_count(figures)
    is_quick = 2 * figures.given_up > figures.requests and figures.p50_us < GIVEN_UP_S * 1e6
    counts = {
        "failed": (figures.errors, _main_reason(figures, _is_failure)),
        "were cancelled quickly," if is_quick else "were given up": (figures.given_up, " without an answer"),
        "were refused": (figures.refused - denied, _main_reason(figures, _is_other_refusal)),
        "were denied": (denied, " earlier" if is_allowed and health is Health.OK else ""),
    }
    first = {Health.DENIED: "were denied", Health.REFUSED: "were refused"}.get(health)
    facts = []
    if forbidden:
        facts.append(f"{forbidden:,} forbidden call{'s' * (forbidden != 1)} got through, as sidecars report")
    if health is Health.DENIED and not denied:
        facts.append("new calls are denied")
    elif figures.stalled:
        facts.append(f"{_format_calls(figures.waiting)} waiting, and no answer comes")
    if is_blocked(figures):
        facts.append(f"{figures.unusual_waits:,} connections wait long for answers, far more than usual")
    for verb in sorted(counts, key=lambda verb: verb != first):
        count, detail = counts[verb]
        if count > 0:
            facts.append(f"{count:,} {of_all} {verb}{detail}".replace("  ", " "))
            of_all = ""
    if is_slow(figures) and figures.slow > figures.bad:
        facts.append(f"{figures.slow:,} {of_all} took far longer than usual".replace("  ", " "))
    if not facts and figures.open and not figures.requests:
        has_not = "none has an answer yet" if figures.waiting == figures.open else "none has ended"
        facts.append(f"{_format_calls(figures.open)} open, and {has_not}")
    elif not facts:
        facts.append(f"0 {of_all} failed")
    fact = ", ".join(facts)
    return f"{fact}; {rule}" if rule else fact


def _format_calls(count: int) -> str:
    return "1 call is" if count == 1 else f"{count:,} calls are"


def _denied_count(figures: Figures) -> int:
    return figures.reasons.get(DENIED, 0) + figures.reasons.get(EGRESS_DENIED, 0)


def _is_failure(reason: str) -> bool:
    return reason not in REFUSALS


def _is_other_refusal(reason: str) -> bool:
    return reason in REFUSALS and reason not in (DENIED, EGRESS_DENIED)


def _main_reason(figures: Figures, is_wanted: Callable[[str], bool]) -> str:
    if not figures.reasons:
        return ""
    counts = [(count, reason) for reason, count in figures.reasons.items() if is_wanted(reason)]
    return " ({:,} {})".format(*max(counts)) if counts else ""
