"""The seen methods that one token may compare the rules of one change with."""

from collections.abc import Callable
from typing import NamedTuple

from ...catalog.state import State
from ...catalog.tables.seen_calls import SeenMethod
from ...measurements.flows import Steps
from .record import StandIns, find_stand_ins, gets_only_grpc, methods_at
from .rules import Rule, recording_services


class Seen(NamedTuple):
    calls: list[SeenMethod]
    methods: list[str]  # those of `calls`, each once
    is_complete: bool  # there are calls, and no others were made


class Evidence:
    def __init__(self, before: State, after: State, may_read: Callable[[str], bool]) -> None:
        self.before = before
        self.after = after
        self.may_read = may_read
        self._seen: dict[tuple[frozenset[str], bool], Seen] = {}
        self._stand_ins: StandIns | None = None

    def seen_by(self, rule: Rule) -> Seen:
        """The calls that arrive where the rule stands, whether it matches them or not."""
        key = rule.services, rule.is_routed
        if key not in self._seen:
            services = recording_services(rule, self.before, self.after)
            readable = set(filter(self.may_read, services))
            calls = methods_at(self.before, readable)
            is_complete = bool(calls) and readable == services and gets_only_grpc(self.before, services)
            self._seen[key] = Seen(calls, sorted({it.method for it in calls}), is_complete)
        return self._seen[key]

    def methods_of_stand_ins(self, rule: Rule) -> Steps[set[str]]:
        """The methods that a split or a fail-over may bring to the rule."""
        if self._stand_ins is None:
            self._stand_ins = yield from find_stand_ins(self.after)
        services = {other for it in rule.services for other in self._stand_ins.get(it, ())}
        return {it.method for it in methods_at(self.before, filter(self.may_read, services))}
