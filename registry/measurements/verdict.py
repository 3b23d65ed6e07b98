"""The state of a flow in one word, and the rule behind it."""

from enum import IntEnum
from typing import NamedTuple

import orjson

from weft.kernel.peers import split_qualified

from ..catalog.state import State
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.experiments import EXPERIMENTS_BY_SERVICE
from ..catalog.tables.intentions import Intention
from ..config_entries.inbound import ServiceFaults, ServiceRateLimits
from .flows import Figures, Flow
from .reasons import DENIED, EGRESS_DENIED, FAULT, NO_INSTANCE, RATE_LIMITED, REFUSALS
from .reporter import NO_SERVICES, Rules, is_in_mesh

NOTABLE, FAILING = 0.01, 0.05  # shares of the calls


class Health(IntEnum):
    """Worst first. Only a service can be DOWN."""

    DOWN = 0
    DENIED = 1
    FAILING = 2
    REFUSED = 3
    DEGRADED = 4
    OK = 5
    IDLE = 6

    @property
    def word(self) -> str:
        return self.name.lower()


class Rule(NamedTuple):
    """`service` is the one whose sidecars apply it."""

    kind: str
    name: str
    service: str
    action: str = ""
    intention: Intention | None = None

    def __str__(self) -> str:
        if self.kind == "default":
            return f"no intention matches, and the default is {self.action}"
        verb = {"allow": " allows", "deny": " denies", "permissions": " has permissions", "": ""}[self.action]
        return f"{self.kind} {self.name}{verb}"


class Judge:
    """Judges by one catalog. `past_ms` is the span of a step of the history, in Unix milliseconds.

    A live flow follows its intention at once: the window still holds calls from before the last change.
    """

    def __init__(self, state: State, rules: Rules, past_ms: tuple[int, int] | None = None) -> None:
        self._state = state
        self._rules = rules
        self._past_ms = past_ms

    def health(self, flow: Flow) -> Health:
        requests, errors, refused, _, _, reasons = flow.figures
        if not requests:
            return Health.IDLE
        action = "" if self._past_ms else self._action(flow)
        denied = _denied(flow.figures) if reasons else 0
        if action == "deny" or (action != "allow" and denied >= max(errors, requests * NOTABLE)):
            return Health.DENIED
        if errors >= requests * FAILING:
            return Health.FAILING
        if refused - denied >= requests * NOTABLE:
            return Health.REFUSED
        return Health.DEGRADED if errors >= requests * NOTABLE else Health.OK

    def _action(self, flow: Flow) -> str:
        """Empty where this cluster's intentions do not decide."""
        service = flow.arrivals[0][0]
        if not is_ruled(flow.source, service) or service in self.dead_ends(flow):
            return ""
        return self._rules.ruling(self._state, flow.source, service).action

    def dead_ends(self, flow: Flow) -> list[str]:
        """The services outside the mesh at which calls of a live flow failed."""
        if self._past_ms or NO_INSTANCE not in flow.figures.reasons:
            return []
        return sorted({it for it, _, _ in flow.arrivals if not is_in_mesh(self._state, it)})

    def rule(self, flow: Flow, health: Health) -> Rule | None:
        """None where no rule is known to cause this state."""
        service, reasons = flow.arrivals[0][0], flow.figures.reasons
        if health in (Health.FAILING, Health.DEGRADED):
            entry = self._entry(ServiceFaults.KIND, service) if FAULT in reasons else None
            return self._experiment(flow.source, service) or entry
        if health is Health.REFUSED and "unauthenticated" not in reasons:
            return self._entry(ServiceRateLimits.KIND, service) if RATE_LIMITED in reasons else None
        if not is_ruled(flow.source, service):
            return None
        action, row, _ = self._rules.ruling(self._state, flow.source, service)
        is_newer = row is not None and self._past_ms is not None and row.updated_ms > self._past_ms[1]
        if is_newer or action == ("allow" if health is Health.DENIED else "deny"):
            return None  # another rule was in force then
        if row is None:
            return Rule("default", f"default {action}", service, action)
        return Rule("intention", f"{row.source} => {row.destination}", service, action, row)

    def _entry(self, kind: str, service: str) -> Rule | None:
        return Rule(kind, service, service) if (kind, service) in self._state[CONFIG_ENTRIES] else None

    def _experiment(self, source: str, service: str) -> Rule | None:
        for row in self._state[EXPERIMENTS_BY_SERVICE].prefix((service,)):
            past = self._past_ms
            ran = row.started_ms <= past[1] and (row.ended_ms or row.ends_ms) >= past[0] if past else row.runs
            sources = (orjson.loads(row.fault).get("Match") or {}).get("Sources")
            if ran and (not sources or source in sources):
                return Rule("experiment", row.name, service)
        return None


def is_ruled(source: str, service: str) -> bool:
    """Whether this cluster's intentions decide about such calls."""
    return source not in NO_SERVICES and service not in NO_SERVICES and not split_qualified(service)[1]


def why(figures: Figures, health: Health, rule: Rule | None) -> str:
    """One line for people."""
    of_all, denied = f"of {figures.requests:,} calls", _denied(figures)
    if health is Health.DENIED:
        fact = f"{denied:,} {of_all} were denied" if denied else "new calls are denied"
    elif health is Health.REFUSED:
        fact = f"{figures.refused:,} {of_all} were refused{_main_reason(figures, refusal=True)}"
    else:
        fact = f"{figures.errors:,} {of_all} failed{_main_reason(figures, refusal=False)}"
        fact += f", {denied:,} were denied" if denied else ""
    return f"{fact}; {rule}" if rule else fact


def _denied(figures: Figures) -> int:
    return figures.reasons.get(DENIED, 0) + figures.reasons.get(EGRESS_DENIED, 0)


def _main_reason(figures: Figures, *, refusal: bool) -> str:
    counts = [(count, it) for it, count in figures.reasons.items() if (it in REFUSALS) == refusal]
    return " ({:,} {})".format(*max(counts)) if counts else ""
