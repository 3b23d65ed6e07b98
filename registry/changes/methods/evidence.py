"""Looks up the observed gRPC calls to compare a change's rules with, as far as the token may read them."""

from collections.abc import Callable
from typing import NamedTuple

from weft.kernel.steps import Steps

from ...catalog.state import State
from ...catalog.tables.seen_calls import SeenMethod
from .record import StandIns, find_stand_ins, gets_only_grpc, methods_at
from .rules import Rule, recording_services


class Seen(NamedTuple):
    """The observed gRPC calls that arrive at one rule."""

    calls: list[SeenMethod]
    methods: list[str]  # the distinct methods in `calls`
    is_complete: bool  # `calls` is not empty, and covers every call that the services received


class Evidence:
    def __init__(self, before: State, after: State, may_read: Callable[[str], bool]) -> None:
        self.before = before
        self.after = after
        self.may_read = may_read
        self._seen: dict[tuple[frozenset[str], bool], Seen] = {}
        self._stand_ins: StandIns | None = None

    def seen_by(self, rule: Rule) -> Seen:
        """Returns the observed calls that the rule would be tested against, whether they match or not."""
        key = rule.services, rule.is_routed
        if key not in self._seen:
            services = recording_services(rule, self.before, self.after)
            readable = set(filter(self.may_read, services))
            calls = methods_at(self.before, readable)
            is_complete = bool(calls) and readable == services and gets_only_grpc(self.before, services)
            self._seen[key] = Seen(calls, sorted({call.method for call in calls}), is_complete)
        return self._seen[key]

    def methods_of_stand_ins(self, rule: Rule) -> Steps[set[str]]:
        """Returns the methods observed at services that share a split or fail-over with the rule's services.

        Calls of these methods may reach the rule too.
        """
        if self._stand_ins is None:
            self._stand_ins = yield from find_stand_ins(self.after)
        services = {other for service in rule.services for other in self._stand_ins.get(service, ())}
        return {row.method for row in methods_at(self.before, filter(self.may_read, services))}
