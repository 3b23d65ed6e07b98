# Hot path: bench/switch.py
"""A pool takes the requests for one destination. This one has a single address, as the application does.

`target_pool` adds the choice among several instances. A pool's `connector` dials and queues.
"""

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from weft.protocol.instance_states import State

from .. import errors
from ..config.traffic import Address, HashPolicy
from ..h2.outbox import Outbox
from ..h2.stream import CLOSED_STREAM, Stream
from ..policy.failures import no_instance_reply
from ..policy.local_replies import LOCAL_REPLIES
from ..policy.results import Result, Verdict
from ..telemetry.stats import PoolSeries, Telemetry
from .connector import Connector
from .endpoint import Endpoint
from .exchange import Exchange, reply_locally

if TYPE_CHECKING:
    from .upstream import Upstream


class Pool:
    """Sends all requests to `only_live`. The methods that do nothing here are hooks for `TargetPool`."""

    __slots__ = (
        "answers_to_sample", "connector", "endpoints", "hash", "is_closed", "is_one_instance", "live", "name",
        "only_live", "outbox", "random", "requests", "requests_max", "series", "serves_grpc", "telemetry",
        "unreachable_reply",
    )  # fmt: skip

    is_remote = False  # whether the instances are in another cluster

    def __init__(
        self,
        name: str,
        make_connector: Callable[[Pool], Connector],
        *,
        outbox: Outbox,
        telemetry: Telemetry,
        series: PoolSeries,
        draw: Callable[[], float],
        no_connection: type[errors.RequestRefused] = errors.ConnectFailed,
    ) -> None:
        self.name = name
        self.outbox = outbox
        self.telemetry = telemetry
        self.series = series
        self.random = draw
        self.unreachable_reply = LOCAL_REPLIES[no_connection]  # the reply when no instance took a request
        self.endpoints: dict[str, Endpoint] = {}
        self.live: list[Endpoint] = []  # the endpoints that get requests
        self.only_live: Endpoint | None = None  # if set, it gets every request, and `pick` is skipped
        self.hash: HashPolicy = ()  # the inputs of consistent hashing
        self.requests = 0  # open requests; counted only if `requests_max` is set
        self.requests_max = 0
        self.is_one_instance = False  # the caller has named an instance
        self.serves_grpc = False  # the pool has carried gRPC calls
        self.answers_to_sample = 0  # counts good answers down to the next one for `record_latency`; 0: none
        self.is_closed = False
        self.connector: Connector = make_connector(self)

    # --- configuration -------------------------------------------------------------------------------

    def set_address(self, address: Address) -> None:
        """Sends further requests to `address`. If that is unchanged, the connections stay."""
        removed = self._replace_endpoints([Endpoint(str(address), address)])
        self.live = list(self.endpoints.values())
        self.only_live = self.live[0]
        self._resend_from(removed)

    def close(self) -> None:
        """Removes all endpoints. Open requests may finish."""
        self.is_closed = True
        self.live = []
        self.only_live = None
        self._resend_from(self._replace_endpoints(()))

    def _replace_endpoints(self, wanted: Collection[Endpoint]) -> list[Endpoint]:
        """Keeps the endpoints with a wanted key and address, and adds the rest. Returns the removed ones."""
        new = {endpoint.key: endpoint for endpoint in wanted}
        removed = []
        for key, old in list(self.endpoints.items()):
            if key not in new or new[key].address != old.address:
                old.removed = True
                removed.append(self.endpoints.pop(key))
        for key, endpoint in new.items():
            if self.endpoints.setdefault(key, endpoint) is endpoint:
                endpoint.pool = self
        return removed

    def _resend_from(self, removed: list[Endpoint]) -> None:
        """Retires the connections to removed endpoints, and finds others for the requests that wait there."""
        for endpoint in removed:
            for upstream in endpoint.all_conns():
                upstream.retire()
            for exchange in endpoint.waiting():
                self.connector.dequeue(exchange, endpoint)
                self.send(exchange)

    # --- requests ------------------------------------------------------------------------------------

    def send(self, exchange: Exchange) -> None:
        """Sends the request to an instance, or queues it until there is a connection."""
        request_state = exchange.request_state
        endpoint = self.only_live or self.pick(None if request_state is None else request_state.hash_key)
        is_new = exchange.peer is CLOSED_STREAM
        if endpoint is None or not is_new or endpoint.pool is not self:
            self.enqueue(exchange, endpoint)
        elif not self.connector.send_now(exchange, endpoint):
            self.connector.enqueue(exchange, endpoint)

    def pick(self, key: int | None = None, here: bool = False) -> Endpoint | None:
        """The instance for the next request. Returns None if there is none, or the request should fail over.

        `key` is the request's hash, for consistent hashing. `here` disables fail-over.
        """
        return self.only_live

    def pick_connected(self, exchange: Exchange) -> Endpoint | None:
        """An instance that has or dials a connection, for a request for which no further one may be made."""
        return next((live for live in self.live if live.conns or live.connecting), None)

    def enqueue(self, exchange: Exchange, endpoint: Endpoint | None) -> None:
        """Queues the request until a connection to `endpoint` has room. Fails it if `endpoint` is None."""
        if endpoint is None:
            reply_locally(exchange, no_instance_reply(self.name))
        else:
            self.connector.enqueue(exchange, endpoint)

    # --- what `attempts` asks after a failure --------------------------------------------------------

    def has_other_instances(self, failed: Endpoint | None) -> bool:
        return False

    def pick_for_retry(self, exchange: Exchange, failed: Endpoint | None, number: int) -> Endpoint | None:
        """An instance other than `failed` for attempt `number`, or None."""
        return None if self.only_live is failed else self.only_live

    def has_healthy_failover(self, failed: Pool | None) -> bool:
        """Whether the route includes another cluster, and a pool but `failed` has a working instance."""
        return False

    def expects_restart(self, exchange: Exchange) -> bool:
        """Whether a request whose dial was refused should wait for the instance to return."""
        return False

    def expects_app(self, exchange: Exchange) -> bool:
        """Whether a request that has found an instance's application down should wait for it."""
        return False

    def wait_for_instance(self, exchange: Exchange) -> None:
        """Queues the request, and picks an instance again after a pause."""
        raise NotImplementedError

    def take_back(self, upstream: Upstream, stream: Stream) -> bool:
        """Sends a refused request on, if we have recalled it from the instance's queue."""
        return False

    # --- what calls and connections report -----------------------------------------------------------

    def record(self, endpoint: Endpoint, result: Result) -> None:
        """Records how an attempt has ended. A single address needs no score, only its last success."""
        if result.verdict is Verdict.GOOD:
            endpoint.health.on_success(result.started, result.ended, result.open_before)

    def record_latency(self, exchange: Exchange, endpoint: Endpoint) -> None:
        """Called for the good answer at which `answers_to_sample` has run down."""

    def on_connected(self, endpoint: Endpoint) -> None:
        """Called when a dial has succeeded."""

    def on_dial_failed(self, endpoint: Endpoint, began: float, refused: bool, has_requests: bool) -> None:
        """Called before the requests that waited for the dial are retried or failed."""

    def on_report(self, endpoint: Endpoint, state: State) -> None:
        """Called when the instance's sidecar reports the state of its application."""

    def on_app_down(self) -> None:
        """Called when an instance's sidecar begins to report that its application takes no requests."""

    def on_probe_answered(self, endpoint: Endpoint) -> None:
        """Called when the instance has acknowledged a probe."""

    def on_queue_frame(self, upstream: Upstream, flag: int, stream: Stream | None) -> None:
        """Called for a frame about the queue of the instance's sidecar."""

    # --- every second --------------------------------------------------------------------------------

    def tick(self, monotonic: float) -> None:
        for endpoint in self.endpoints.values():
            endpoint.health.expire(monotonic)
        for upstream in self.connector.connections():
            upstream.tick()

    def status(self) -> dict[str, object]:
        """The pool as `/config` shows it."""
        instances = [self._instance_status(endpoint) for endpoint in self.endpoints.values()]
        return {"pending": self.series.pending, "instances": instances}

    def _instance_status(self, endpoint: Endpoint) -> dict[str, object]:
        return endpoint.status()
