"""The pool of a target with any number of instances.

It only joins two parts: a `Picker` decides where each request goes, and the connector takes it there.
"""

import asyncio
from collections.abc import Collection, Sequence
from typing import Any, cast

from weft.protocol.instance_names import ONE_INSTANCE
from weft.protocol.instance_states import State

from ..config.traffic import NO_LOCALITY, Address, Locality, Target
from ..h2.outbox import NEVER
from ..h2.stream import Stream
from ..policy.balancers import hash_policy_of
from ..policy.failures import NO_RESPONSE, no_instance_reply
from ..policy.instance_health import LONG_AGO
from ..policy.instance_wait import PAUSE_S
from ..policy.picker import NoInstance, Picker
from ..policy.pins import Pin, PinPicker
from ..policy.results import Result, Verdict
from ..policy.retry import NO_RETRY
from . import idle_streams, pinned, pool_states
from .endpoint import Endpoint
from .exchange import Exchange, Plan, hash_of, reply_locally
from .hand_back import HandBacks
from .pool import Pool
from .request_state import request_state_of
from .unknown_instances import UnknownInstances
from .upstream import Upstream

FAILED_DIAL_S = 300.0  # how long a failed dial is reported
FAILED_MEMBER_DIAL_S = 10.0  # a named instance is dialled while it starts, and no health change clears that


class TargetPool(Pool):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.picker: Picker[Endpoint] = Picker(lambda: self.random(), self._on_selection_changed)
        self.pins = PinPicker(self.endpoints)
        self.failover: Sequence[TargetPool] = ()
        self.unknown = UnknownInstances(self)
        self._hand_backs = HandBacks(self, self.picker)
        self._is_configured = False
        self._logged_states: dict[str, State] = {}  # of the avoided instances, by key
        self._unassigned = Endpoint("", Address("", 0), removed=True)  # queues requests without an instance
        self._unassigned.pool = self
        self._is_resend_scheduled = False

    # --- configuration -------------------------------------------------------------------------------

    def configure(self, wanted: Collection[Endpoint], target: Target, here: Locality = NO_LOCALITY) -> None:
        """Applies a new snapshot. Unchanged endpoints keep their connections. `here` is our locality."""
        now = self.outbox.clock()
        were_eligible = [endpoint.health.is_eligible for endpoint in self.endpoints.values()]
        were_passing = [endpoint for endpoint in self.endpoints.values() if endpoint.health.is_passing]
        removed = self._replace_endpoints(wanted)
        for endpoint in wanted:
            self._update_endpoint(self.endpoints[endpoint.key], endpoint, now)
        self.pins.configure(target)
        self._is_configured = True
        self.is_one_instance = target.subset.startswith(ONE_INSTANCE)
        self.requests_max = target.requests_max
        self.hash = hash_policy_of(target)
        self.connector.pending_max = target.pending_max
        self.connector.connect_timeout_s = target.connect_timeout_s
        self.connector.connections_max = target.connections_max
        self.unknown.configure(is_eager=bool(target.failover or self.hash))
        self.picker.configure(list(self.endpoints.values()), target, here, now)
        self.answers_to_sample = 0 if self.picker.scoreboard.latencies is None else 1
        are_eligible = [endpoint.health.is_eligible for endpoint in self.endpoints.values()]
        if _has_lost_all(were_eligible, are_eligible) and not self.live:
            self.picker.wait.expect_replacement(now)
        self.connector.verify_again(
            {it.address for it in were_passing if it.removed or not it.health.is_passing}
        )
        self._resend_from(removed)

    def _update_endpoint(self, current: Endpoint, listed: Endpoint, now: float) -> None:
        if current is listed:
            current.joined_at = now if self._is_configured else NEVER
        if not current.health.is_eligible:
            current.dial_failed_at = LONG_AGO
        current.health.set_passing(listed.health.is_passing, listed.health.is_unknown)
        current.share = listed.share
        current.locality = listed.locality
        current.sni = listed.sni
        current.service_id = listed.service_id

    def set_failover(self, pools: Sequence[TargetPool]) -> None:
        """Sets the pools to which requests go while this one lacks instances, in order."""
        self.failover = pools
        self.picker.failover = [pool.picker for pool in pools]

    def close(self) -> None:
        self.failover = ()
        self.pins = PinPicker({})
        self.picker.close(self.outbox.clock())
        super().close()
        self.unknown.configure(is_eager=False)

    def refresh(self) -> None:
        """Lets the picker select anew, because a fact about an instance has changed."""
        self.picker.refresh(self.outbox.clock())

    def _on_selection_changed(self) -> None:
        self.live = self.picker.live
        self.only_live = self.picker.only_live
        self._logged_states = pool_states.report_changes(self, self._logged_states)

    # --- requests ------------------------------------------------------------------------------------

    def pick(self, key: int | None = None, here: bool = False) -> Endpoint | None:
        return self.picker.pick(key, self.outbox.now, here=here)

    def enqueue(self, exchange: Exchange, endpoint: Endpoint | None) -> None:
        """Queues the request for `endpoint`. If that is None, the request fails over, waits or fails."""
        choice = endpoint or self._pick_elsewhere(exchange)
        if pin := pinned.pin_of(exchange):
            choice = self._pick_pinned(exchange, pin, choice)
        if isinstance(choice, Endpoint):
            if choice.pool is not self:
                self.series.failovers += 1
                request_state_of(exchange)  # it later counts the request under the fail-over target
            choice.pool.connector.enqueue(exchange, choice)
        elif choice is NoInstance.WAIT and exchange.attempts < NO_RETRY:
            self.wait_for_instance(exchange)
        else:
            cut_off = next((pool for pool in (self, *self.failover) if pool.unreachable_reason()), self)
            reply_locally(exchange, no_instance_reply(cut_off.name, cut_off.unreachable_reason()))

    def _pick_elsewhere(self, exchange: Exchange) -> Endpoint | NoInstance:
        self._dial_unknown()
        return self.picker.pick_elsewhere(hash_of(exchange), exchange.started, self.outbox.clock())

    def _pick_pinned(
        self, exchange: Exchange, pin: Pin, usual: Endpoint | NoInstance
    ) -> Endpoint | NoInstance:
        """Decides on a request to a row of the catalog. `usual` is the decision for an ordinary request."""
        self.unknown.dial()  # a stand-in may be unknown, while instances with other tags are live
        picked = usual if isinstance(usual, Endpoint) else None
        if chosen := pinned.narrow(exchange, pin, picked, None):
            return chosen
        if any(pool.unknown.ask(pin.instance_key) for pool in (self, *self.failover)):
            return NoInstance.WAIT
        return NoInstance.FAIL if picked else usual

    def pick_connected(self, exchange: Exchange) -> Endpoint | None:
        pin = pinned.pin_of(exchange)
        if pin is None or not self.pins.is_home_of(pin):
            return super().pick_connected(exchange)
        unconnected = {other for other in self.endpoints.values() if not (other.conns or other.connecting)}
        return self.pins.pick(pin, True, unconnected, lambda alike: alike[0])

    def unreachable_reason(self) -> str:
        """Returns why healthy instances are unreachable, or "". Only `PeerPool` ever has a reason."""
        return ""

    def has_other_instances(self, failed: Endpoint | None) -> bool:
        return self.picker.has_other_instances(failed)

    def pick_for_retry(self, exchange: Exchange, failed: Endpoint | None, number: int) -> Endpoint | None:
        tried = request_state_of(exchange).tried
        picked = self.picker.pick_for_retry(
            failed, tried, hash_of(exchange), number, exchange.plan.retry, self.outbox.clock()
        )
        pin = pinned.pin_of(exchange)
        return pinned.narrow(exchange, pin, picked, failed) if pin else picked

    def has_healthy_failover(self, failed: Pool | None) -> bool:
        pools = (self, *self.failover)
        others = (endpoint for pool in pools if pool is not failed for endpoint in pool.live)
        return any(pool.is_remote for pool in pools) and any(not endpoint.is_failing for endpoint in others)

    def take_back(self, upstream: Upstream, stream: Stream) -> bool:
        return self._hand_backs.take_back(upstream, stream)

    def on_queue_frame(self, upstream: Upstream, flag: int, stream: Stream | None) -> None:
        self._hand_backs.on_frame(upstream, flag, stream)

    # --- waiting for instances that are away ---------------------------------------------------------

    def expects_restart(self, exchange: Exchange) -> bool:
        return self.picker.expects_instance(
            exchange.started, self.outbox.clock(), connected=self._is_connected
        )

    def expects_app(self, exchange: Exchange) -> bool:
        return self.picker.expects_app(exchange.started, self.outbox.clock())

    def on_app_down(self) -> None:
        self.picker.wait.on_app_down(self.outbox.clock())

    @property
    def _is_connected(self) -> bool:
        return any(endpoint.conns for endpoint in self.live)

    def _dial_unknown(self) -> None:
        """Looks for unknown instances that answer, since this pool lacks instances."""
        for pool in (self, *self.failover):
            if pool.unknown.dial() and not self.live:
                self.picker.wait.expect_answer(self.outbox.clock())

    def wait_for_instance(self, exchange: Exchange) -> None:
        self._schedule_resend()
        self.connector.enqueue(exchange, self._unassigned)

    def _schedule_resend(self) -> None:
        if not self._is_resend_scheduled:
            self._is_resend_scheduled = True
            self.connector.tasks.spawn(self._resend_unassigned(), f"wait for an instance of {self.name}")

    async def _resend_unassigned(self) -> None:
        await asyncio.sleep(PAUSE_S)
        self._is_resend_scheduled = False
        reachable = self.picker.reachable_host()
        for exchange in self._unassigned.waiting():
            endpoint = self.picker.pick_after_wait(hash_of(exchange), reachable, self.outbox.clock())
            if endpoint is not None and endpoint.is_app_down and endpoint.pool.expects_app(exchange):
                self._schedule_resend()  # its sidecar will say when the application is back
            else:
                self.connector.dequeue(exchange, self._unassigned)
                self.enqueue(exchange, endpoint)
        self.outbox.flush()

    # --- what calls and connections report -----------------------------------------------------------

    def record(self, endpoint: Endpoint, result: Result) -> None:
        self.picker.record(endpoint, result)
        self.only_live = self.picker.only_live

    def record_latency(self, exchange: Exchange, endpoint: Endpoint) -> None:
        latencies = self.picker.scoreboard.latencies
        self.answers_to_sample = 0 if latencies is None else latencies.stride
        state = exchange.request_state
        has_been_elsewhere = exchange.attempts > 1 or (state is not None and state.moves > 0)
        if not (has_been_elsewhere or exchange.plan.is_tunnel or endpoint.removed):
            self.picker.record_latency(endpoint, exchange.started, self.outbox.now)

    def on_connected(self, endpoint: Endpoint) -> None:
        self.picker.wait.stop()
        endpoint.dial_failed_at = LONG_AGO
        if endpoint.has_refused_dial:  # so it has restarted
            endpoint.has_refused_dial = False
            endpoint.health.start_anew()
            self.refresh()
        self.unknown.on_heard_from(endpoint)

    def on_probe_answered(self, endpoint: Endpoint) -> None:
        self.unknown.on_heard_from(endpoint)

    def on_dial_failed(self, endpoint: Endpoint, began: float, refused: bool, has_requests: bool) -> None:
        """Counts as one failure, however many requests have waited."""
        now = self.outbox.clock()
        if endpoint.health.is_unknown and not endpoint.all_conns():
            self.unknown.on_dial_failed(endpoint)
            if not has_requests:
                return
        endpoint.dial_failed_at = now
        endpoint.has_refused_dial = refused
        endpoint.health.failures += 1
        self.record(endpoint, Result(Verdict.FAILURE, began, now, http_status=NO_RESPONSE))
        if refused and not self._is_connected:
            self.picker.wait.start(now)

    def on_report(self, endpoint: Endpoint, state: State) -> None:
        """Takes the word of the instance's sidecar. Requests that wait for an avoided one go elsewhere."""
        before = endpoint.health.rank
        endpoint.health.on_report(state, self.outbox.clock())
        if endpoint.health.rank is not before:
            self.refresh()
        if state.rank and endpoint not in self.live:
            for exchange in endpoint.waiting():
                if exchange.attempts < NO_RETRY:
                    self.connector.dequeue(exchange, endpoint)
                    exchange.plan.pool.send(exchange)

    def set_check_result(self, endpoint: Endpoint, sick: bool, check: object = None) -> None:
        before = endpoint.health.state
        endpoint.health.set_check_result(not sick, check)
        if endpoint.health.state is not before:
            self.refresh()

    def failed_dials(self) -> list[str]:
        """The keys of the instances without a connection whose last dial failed recently."""
        since = self.outbox.clock() - (FAILED_MEMBER_DIAL_S if self.is_one_instance else FAILED_DIAL_S)
        return [
            key
            for key, endpoint in self.endpoints.items()
            if endpoint.dial_failed_at > since and not endpoint.conns
        ]

    # --- every second --------------------------------------------------------------------------------

    def tick(self, monotonic: float) -> None:
        if self.unknown.tick():
            self.refresh()
        self.picker.tick(monotonic)
        self.only_live = self.picker.only_live
        if self.picker.is_failing_over:
            self._dial_unknown()
        self._hand_backs.tick()
        conns = self.connector.connections()
        if conns and len(self.endpoints) > 1:
            idle_streams.update_counts(self.endpoints.values(), conns, monotonic)
        for upstream in conns:
            upstream.tick()


def target_pool_of(plan: Plan) -> TargetPool:
    """The pool of a plan that an outbound route has made."""
    return cast(TargetPool, plan.pool)


def _has_lost_all(before: list[bool], now: list[bool]) -> bool:
    """Whether the last healthy instance has turned critical, or the last critical one has left."""
    return not any(now) and (any(before) or (bool(before) and not now))
