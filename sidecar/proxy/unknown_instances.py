"""Finds out which unknown instances of a pool answer. No call is spent on that.

An instance is unknown while the registry has lost its agent. Its machine may be well, or dead for days. So
the pool probes its connections to such an instance, and dials in the background if it has none.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from weft.protocol.instance_states import State

from ..h2 import probes
from ..policy.instance_health import LONG_AGO
from ..policy.instance_wait import PAUSE_S, RESTART_WAIT_S
from .endpoint import Endpoint

if TYPE_CHECKING:
    from .target_pool import TargetPool

DIALS_MAX = 16  # at once; a handshake takes a few milliseconds of the event loop
REDIAL_S_MIN = 0.25
REDIAL_S_MAX = 300.0
DEMAND_S = 10.0  # after so long without a call for an instance, its silence is too old to fail the next one


@dataclass(slots=True)
class _Dials:
    """The dials to an instance since it last answered."""

    first_at: float
    next_at: float = LONG_AGO


@dataclass(slots=True)
class _Demand:
    """A run of calls that only one instance may take, during which it has not answered."""

    first_at: float
    last_at: float
    dialled_at: float = LONG_AGO


class UnknownInstances:
    """Only a pool that has calls dials. A transparent proxy has a pool for each service that it may call."""

    def __init__(self, pool: TargetPool) -> None:
        self._pool = pool
        self._unknown: list[Endpoint] = []
        self._dials: dict[Endpoint, _Dials] = {}
        self._demands: dict[Endpoint, _Demand] = {}
        self._calls = 0  # the pool's count at the last tick
        self._dialled_at = LONG_AGO

    def configure(self, *, is_eager: bool) -> None:
        """`is_eager` dials before the first call, which would otherwise go to the wrong place."""
        before = set(self._unknown)
        self._unknown = [endpoint for endpoint in self._pool.endpoints.values() if endpoint.health.is_unknown]
        self._dials = {
            endpoint: self._dials[endpoint] for endpoint in self._unknown if endpoint in self._dials
        }
        self._demands = {
            endpoint: self._demands[endpoint] for endpoint in self._unknown if endpoint in self._demands
        }
        if new := [endpoint for endpoint in self._unknown if endpoint not in before]:
            for endpoint in new:
                self._listen(endpoint)
            self._calls = self._count_calls()
            if is_eager or self._calls:
                self._dialled_at = LONG_AGO
                self.dial()

    def on_heard_from(self, endpoint: Endpoint) -> None:
        """Called when a connection has come about, or a probe is answered."""
        if endpoint.health.is_unknown and endpoint.all_conns() and self._confirm(endpoint):
            self._pool.refresh()

    def on_dial_failed(self, endpoint: Endpoint) -> None:
        """Called when an unknown instance that has no connection cannot be dialled."""
        was_eligible = endpoint.health.is_eligible
        endpoint.health.mark_silent()
        if was_eligible:
            self._pool.refresh()

    def tick(self) -> bool:
        """Returns whether an instance has become eligible, or has ceased to be."""
        if not self._unknown:
            return False
        now = self._pool.outbox.clock()
        has_changed = False
        for endpoint in self._unknown:
            has_changed |= self._listen(endpoint)
            if endpoint.health.has_fallen_silent(now):
                endpoint.health.mark_silent()
                has_changed = True
            if endpoint.health.is_eligible and not endpoint.all_conns():
                self._pool.connector.connect_ahead(endpoint)
        before, self._calls = self._calls, self._count_calls()
        if self._calls != before:
            self.dial()
        return has_changed

    def dial(self) -> bool:
        """Dials the instances that are due. Returns whether one of them has not failed a dial before."""
        now = self._pool.outbox.clock()
        if not self._unknown or now < self._dialled_at + PAUSE_S:
            return False
        self._dialled_at = now
        due = [endpoint for endpoint in self._unknown if self._is_due(endpoint, now)]
        due.sort(key=lambda endpoint: (endpoint in self._dials, self._pool.random()))
        room = max(0, DIALS_MAX - sum(endpoint.connecting for endpoint in self._unknown))
        has_untried = False
        for endpoint in filter(self._pool.connector.connect_ahead, due[:room]):
            has_untried |= endpoint not in self._dials
            dials = self._dials.setdefault(endpoint, _Dials(now))
            pause_s = min(max((now - dials.first_at) / 2, REDIAL_S_MIN), REDIAL_S_MAX)
            dials.next_at = now + pause_s * (1 + self._pool.random() / 2)
        return has_untried

    def ask(self, instance_key: str) -> bool:
        """Dials an unknown instance for a call that no other may take. Returns whether the call should wait.

        Calls wait as long as for a restart, and share that deadline. Later ones fail at once, but still dial.
        """
        endpoint = self._pool.endpoints.get(instance_key)
        if endpoint is None or endpoint.health.state is not State.UNKNOWN:
            return False
        now = self._pool.outbox.clock()
        demand = self._demands.get(endpoint)
        if demand is None or now - demand.last_at > DEMAND_S:
            demand = self._demands[endpoint] = _Demand(first_at=now, last_at=now)
        demand.last_at = now
        if not endpoint.all_conns() and now - demand.dialled_at >= REDIAL_S_MIN:
            demand.dialled_at = now
            self._pool.connector.connect_ahead(endpoint)
        return now < demand.first_at + RESTART_WAIT_S

    def _is_due(self, endpoint: Endpoint, now: float) -> bool:
        dials = self._dials.get(endpoint)
        return not (endpoint.connecting or endpoint.all_conns()) and (dials is None or now >= dials.next_at)

    def _listen(self, endpoint: Endpoint) -> bool:
        """Takes recent frames as an answer, or else asks for one. Returns whether it has become eligible."""
        conns = endpoint.all_conns()
        if any(not conn.silent_s for conn in conns):
            return self._confirm(endpoint)
        for conn in conns:
            probes.send(conn)
        return False

    def _confirm(self, endpoint: Endpoint) -> bool:
        was_eligible = endpoint.health.is_eligible
        endpoint.health.on_heard_from(self._pool.outbox.clock())
        self._dials.pop(endpoint, None)
        self._demands.pop(endpoint, None)
        return not was_eligible

    def _count_calls(self) -> int:
        return sum(endpoint.opened for endpoint in self._pool.endpoints.values())
