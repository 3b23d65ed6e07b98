"""The pool of a target in another cluster. It watches the link, and skips the instances that it cannot reach.

`policy.peer_link` has the rules. A request on an open connection costs no more than in a local pool.
"""

from collections.abc import Collection, Sequence
from typing import Any

import structlog

from weft.protocol.instance_states import State

from ..config.traffic import NO_LOCALITY, Locality, Target
from ..h2 import probes
from ..policy.instance_health import LONG_AGO
from ..policy.peer_link import STAND_IN_S, Silence, evaluate_silence
from ..policy.retry import NO_RETRY
from . import attempts
from .endpoint import Endpoint
from .peer_connector import STAGGER_S, DialFailure, Path, PeerConnector, is_responsive
from .target_pool import TargetPool
from .upstream import Upstream

PROBES_PER_S = 4  # unreachable instances that a pool probes per second; each probe may dial every gateway
PROBES_MAX = 32  # concurrent probes per pool
LINK_FAILURES = 3  # the link counts as down if this many instances are unreachable and none is connected
# How often to check that the peer's gateway still routes to an instance, while our imported instance list is
# stale. A pool checks at most one instance a second.
ROUTE_CHECK_S = 4.0

log = structlog.get_logger(__name__)


class PeerPool(TargetPool):
    """The pool of a target in a peer cluster. An unreachable instance is skipped until a probe connects."""

    is_remote = True
    connector: PeerConnector

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.connector.on_unreachable = self._mark_unreachable
        self.picker.is_link_silent = True  # until a dial is refused
        self._probed_at: dict[Endpoint, float] = {}
        self._probes = 0
        self._presumed_down: list[Endpoint] = []  # instances presumed unreachable because the link is down
        self._failure = DialFailure("")

    def configure(self, wanted: Collection[Endpoint], target: Target, here: Locality = NO_LOCALITY) -> None:
        self.connector.configure(target)
        # An endpoint whose instance the peer's gateway picks takes no request until a probe reaches it.
        for endpoint in wanted:
            endpoint.health.set_reachable(not self.connector.lets_gateway_pick(endpoint.sni))
        super().configure(wanted, target, here)
        self._probed_at = {
            endpoint: self._probed_at.get(endpoint, LONG_AGO) for endpoint in self.endpoints.values()
        }
        self._presumed_down = [endpoint for endpoint in self._presumed_down if not endpoint.removed]

    def _resend_from(self, removed: list[Endpoint]) -> None:
        """Routes the queued requests again from their original target."""
        for endpoint in removed:
            self._reroute_pending(endpoint)
        super()._resend_from(removed)

    def on_connected(self, endpoint: Endpoint) -> None:
        self._mark_reachable(endpoint)
        super().on_connected(endpoint)

    # --- reachability --------------------------------------------------------------------------------

    def _mark_unreachable(self, endpoint: Endpoint, failure: DialFailure) -> None:
        """Marks the instance unreachable and reroutes its queued requests, without using their retries."""
        self.series.connect_failures += 1
        if endpoint.removed:
            return
        if endpoint.health.state is State.UNKNOWN:  # probably a dead machine, which says nothing of the link
            self._reroute_pending(endpoint)
            return
        self._failure = failure
        self.picker.is_link_silent = not failure.refused
        is_new = endpoint.health.is_reachable
        had_live = bool(self.live)
        endpoint.health.set_reachable(False)
        everyone = self.endpoints.values()
        others = [other for other in everyone if other.health.is_eligible and other.health.is_reachable]
        cut = [endpoint]
        if is_new and not any(map(is_responsive, self.connector.paths)):
            if (
                not failure.refused
                and sum(other.health.state is State.UNREACHABLE for other in everyone) >= LINK_FAILURES
            ):
                self._presumed_down += others
                cut += others
            else:
                self._probe_oldest(others)
        for cut_endpoint in cut:
            cut_endpoint.health.set_reachable(False)
        self.refresh()
        if had_live and not self.live:
            log.warning("failed to reach any peer cluster instance", destination=self.name, error=failure.why)
        for cut_endpoint in cut:
            self._reroute_pending(cut_endpoint)

    def _reroute_pending(self, endpoint: Endpoint) -> None:
        for exchange in endpoint.waiting():
            self.connector.dequeue(exchange, endpoint)
            if exchange.attempts >= NO_RETRY:  # a health check or a mirror, meant for this instance
                attempts.on_connect_failed(exchange, endpoint, self._failure.why, False)
            else:
                exchange.plan.pool.send(exchange)

    def _mark_reachable(self, endpoint: Endpoint) -> None:
        self.picker.wait.stop()
        if endpoint.health.is_reachable and not self._presumed_down:
            return
        if not self.live:
            log.info("the peer cluster is reachable again", destination=self.name)
        for candidate in (endpoint, *self._presumed_down):
            if not candidate.health.is_reachable:
                self._clear_failures(candidate)
        self._presumed_down = []
        self.refresh()
        self._probe_unreachable()

    def _clear_failures(self, endpoint: Endpoint) -> None:
        """Clears the instance's failures, because the network path caused them."""
        endpoint.health.set_reachable(True)
        endpoint.health.start_anew()

    def unreachable_reason(self) -> str:
        return self._failure.why if self.series.unreachable else ""

    # --- probes --------------------------------------------------------------------------------------

    def _probe_unreachable(self) -> None:
        self._probe_oldest(
            [endpoint for endpoint in self.endpoints.values() if endpoint.health.state is State.UNREACHABLE]
        )

    def _probe_oldest(self, endpoints: Sequence[Endpoint]) -> None:
        """Probes the instances that were probed longest ago, even if their last probe is still running. A
        probe that began while the link was down is slow to notice that it is up again."""
        now = self.outbox.clock()
        due = [endpoint for endpoint in endpoints if now - self._probed_at[endpoint] >= STAGGER_S]
        for endpoint in sorted(due, key=lambda endpoint: self._probed_at[endpoint])[:PROBES_PER_S]:
            self._probe(endpoint)

    def _probe(self, endpoint: Endpoint, *, replaces: bool = False) -> None:
        if self._probes < PROBES_MAX:
            self._probes += 1
            self._probed_at[endpoint] = self.outbox.clock()
            self.connector.tasks.spawn(self._run_probe(endpoint, replaces), f"probe {endpoint.key}")

    async def _run_probe(self, endpoint: Endpoint, replaces: bool) -> None:
        """Dials the instance. If `replaces` is set, the new connection replaces even working ones."""
        result = await self.connector.dial_instance(endpoint, endpoint)
        self._probes -= 1
        connected = any(map(is_responsive, endpoint.all_conns()))
        if not isinstance(result, Upstream):
            is_withdrawn = self.connector.is_stale and result.has_no_route
            if is_withdrawn:
                for upstream in endpoint.all_conns():
                    upstream.retire()
            if is_withdrawn or not connected:
                self._mark_unreachable(endpoint, result)
        elif (connected and not replaces and not self.connector.should_replace(result)) or (
            self.connector.is_at_limit() and not endpoint.conns
        ):
            self.connector.drop_connection(result)
            self._mark_reachable(endpoint)
        else:
            if (
                replaces or endpoint.all_conns()
            ) and endpoint.health.is_reachable:  # the old path was at fault
                self._clear_failures(endpoint)
                self.refresh()
            self.connector.add_connection(result, replaces=endpoint.all_conns())
        self.outbox.flush()

    # --- every second --------------------------------------------------------------------------------

    def tick(self, monotonic: float) -> None:
        super().tick(monotonic)
        for upstream, path in list(self.connector.paths.items()):
            if not upstream.closing:
                self._check_silence(upstream, path)
        self._probe_unreachable()
        for endpoint in self.endpoints.values():
            if not endpoint.health.is_eligible:
                continue
            if endpoint.conns or not endpoint.health.is_reachable:
                self.connector.probe_direct(endpoint)
            if self.connector.target_sni and self._needs_gateway_pick(endpoint, monotonic):
                self._probe(endpoint, replaces=True)
        if self.connector.is_stale and self.connector.target_sni:
            self._check_one_route(monotonic)

    def _check_one_route(self, now: float) -> None:
        """Redials one connected instance to learn whether it is draining.

        The peer's gateway has no route to a draining instance, but only a new handshake shows this.
        """
        used = (
            endpoint
            for endpoint in self.endpoints.values()
            if endpoint.conns and not self.connector.is_gateway_picked(endpoint)
        )
        oldest = min(used, key=lambda endpoint: self._probed_at[endpoint], default=None)
        if oldest and now - self._probed_at[oldest] >= ROUTE_CHECK_S:
            self._probe(oldest)

    def _needs_gateway_pick(self, endpoint: Endpoint, now: float) -> bool:
        """Whether to let the peer's gateway pick an instance, as its health data is newer than ours."""
        if self.connector.is_stale and endpoint.is_failing and endpoint.health.is_reachable:
            return True
        return self.connector.is_gateway_picked(endpoint) and now - self._probed_at[endpoint] >= STAND_IN_S

    def _check_silence(self, upstream: Upstream, path: Path) -> None:
        endpoint = upstream.endpoint
        match evaluate_silence(upstream.silent_s, path.round_trip_s, self.connector.connect_timeout_s):
            case Silence.ASK:
                probes.send(upstream)
            case Silence.REDIAL if not upstream.retired and not endpoint.removed:
                self.connector.mark_suspect(endpoint, path.address)
                self._probe(endpoint)
            case Silence.LEAVE if not upstream.retired:
                upstream.retire()
                if not endpoint.all_conns():
                    why = f"{self.connector.format_address(path.address)}: silent for {upstream.silent_s} s"
                    self._mark_unreachable(endpoint, DialFailure(why))
            case Silence.CLOSE:
                upstream.fail_unanswered()

    # --- status --------------------------------------------------------------------------------------

    def status(self) -> dict[str, object]:
        now = self.outbox.clock()
        gateways = [
            {
                "address": str(address),
                "healthy": healthy,
                "suspect": self.connector.gateways.is_suspect(address, now),
            }
            for address, healthy in self.connector.gateways.healthy.items()
        ]
        return super().status() | {"gateways": gateways, "unreachable": self.unreachable_reason()}

    def _instance_status(self, endpoint: Endpoint) -> dict[str, object]:
        paths = self.connector.paths
        via = {str(paths[conn].address) for conn in endpoint.all_conns() if conn in paths}
        return endpoint.status() | {
            "reachable": endpoint.health.is_reachable,
            "via": sorted(via),
            "stand_in": self.connector.is_gateway_picked(endpoint),
        }
