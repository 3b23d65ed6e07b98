"""Keeps the last minute's intentions and config entries, to name the rule that refused a past call.

An operator may have removed that rule before the traffic history records the call's interval.
"""

from collections import deque
from operator import is_
from typing import NamedTuple

from ..catalog.state import State
from ..catalog.tables.changes import HISTORY_HEAD
from ..catalog.tables.config_entries import CONFIG_ENTRIES
from ..catalog.tables.intentions import INTENTIONS
from .failed_checks import FailedChecks
from .flows import Flow
from .reporter import CatalogCache
from .verdict import RULED_REASONS, HealthEvaluator
from .window import SPAN_S


class _Version(NamedTuple):
    tables: tuple[object, object]
    last_change: int
    judge: HealthEvaluator
    seen_s: float
    state: State


class PastRules:
    """The versions of the rules in the last minute. Times are monotonic seconds."""

    def __init__(self, default_allow: bool) -> None:
        self._default_allow = default_allow
        self._versions: deque[_Version] = deque()  # newest first

    def observe(self, now_s: float, state: State) -> None:
        tables = state[INTENTIONS], state[CONFIG_ENTRIES]
        if self._versions and all(map(is_, tables, self._versions[0].tables, strict=True)):
            self._versions.popleft()
        judge = HealthEvaluator(state, CatalogCache(self._default_allow), FailedChecks(state, {}))
        self._versions.appendleft(_Version(tables, state[HISTORY_HEAD].last, judge, now_s, state))
        while self._versions[-1].seen_s < now_s - SPAN_S:
            self._versions.pop()

    def states_since(self, since_s: float) -> list[State]:
        """Returns a catalog for each version that was in force since then, the newest first."""
        return [version.state for version in self._versions if version.seen_s >= since_s]

    def with_causes(self, flow: Flow) -> Flow:
        """Returns the flow with its `dead_ends`, and with the newest rule that explains each reason."""
        if not (flow.figures.reasons and self._versions):
            return flow
        rules = {}
        for reason in flow.figures.reasons.keys() & RULED_REASONS:
            for version in self._versions:
                if cause := version.judge.rule_behind(flow, reason):
                    rules[reason] = tuple(cause._replace(last_change=version.last_change))
                    break
        return flow._replace(dead_ends=self._versions[0].judge.dead_ends(flow), rules=rules)
