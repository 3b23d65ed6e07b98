"""Decides where each request to one target goes: to an instance, into a wait, or nowhere. Sans-IO.

The picker owns all that a sidecar knows of the target's instances. `selection` says which of them take
requests, `scoreboard` weighs those, and a balancer picks one. Times are monotonic seconds.
"""

from collections.abc import Callable, Collection, Sequence
from enum import Enum, auto
from itertools import compress

from weft.protocol.instance_names import ONE_INSTANCE
from weft.protocol.instance_states import Rank

from ..config.traffic import NO_LOCALITY, Locality, RetryPolicy, Target
from .balance import least_request
from .balancers import Balancer, RoundRobinBalancer, balancer_for
from .ejection import Phase
from .failover import Capacity, can_retry_same_target, load_shares, pick_target
from .failures import NO_RESPONSE
from .hash_balancers import HashBalancer
from .hashing import hash64, to_fraction
from .instance_health import LONG_AGO
from .instance_wait import InstanceWait
from .results import Result
from .scoreboard import Scoreboard
from .selection import Host, Selection, apply_slow_start, select

COMPARISON_INTERVAL_S = 1.0  # the least time between two calls that go elsewhere only for a comparison
ROOM_SCAN_MAX = 16  # so many instances are searched for one with room


class NoInstance(Enum):
    """What a request does that no instance can take now."""

    WAIT = auto()
    FAIL = auto()


class Picker[H: Host]:
    """Calls `on_change` whenever the instances' states, or the choice among them, may have changed."""

    def __init__(self, random: Callable[[], float], on_change: Callable[[], None]) -> None:
        self.random = random
        self._on_change = on_change
        self.hosts: Sequence[H] = ()
        self._target: Target | None = None
        self._here = NO_LOCALITY
        self.scoreboard = Scoreboard()
        self.wait = InstanceWait()
        self.can_wait = False  # whether requests may wait for an instance to return
        self.is_link_silent = False  # the instances are in another cluster, and nothing there answers
        self._selection: Selection[H] = Selection([], [], [], 0)
        self.live: list[H] = []  # the same object until the balancer's plan changes
        self._configured: Balancer | None = None  # None: least request, by two random choices
        self._turns = RoundRobinBalancer()
        self._balancer: Balancer | None = None  # the one in use
        self._planned: object = None  # the balancer, instances and weights at the last `Balancer.rebuild`
        self._is_warming = False  # an instance is in slow start
        self.failover: Sequence[Picker[H]] = ()  # where requests go while nothing here is live
        self.health = 0.0  # the usable share of the target's usual total weight
        self._capacity = Capacity()
        self._is_proportional = False  # whether the fraction `1 - health` of requests goes to `failover`
        self._compared_at = LONG_AGO

    # --- what is known -------------------------------------------------------------------------------

    def configure(self, hosts: Sequence[H], target: Target, here: Locality, now: float) -> None:
        """Takes the instances and settings of a new snapshot. `here` is this proxy's locality."""
        self.hosts = hosts
        self._target = target
        self._here = here
        # A client that dials one member has others to try, and must learn at once that this one is away.
        self.can_wait = not target.subset.startswith(ONE_INSTANCE)
        self._is_proportional = target.proportional_failover and bool(target.failover)
        self._configured = balancer_for(target, self._configured, self.random)
        self.scoreboard.configure(
            hosts, target.ejection, weighs_latency=target.weighs_latency, can_fail_over=bool(target.failover)
        )
        self.scoreboard.weigh(self._live_elsewhere())
        self.refresh(now)

    def close(self, now: float) -> None:
        self.hosts = ()
        self.failover = ()
        self.can_wait = False
        self.refresh(now)

    def refresh(self, now: float) -> None:
        """Selects the instances that take requests. Call it after a fact about one has changed."""
        if self._target is None:
            return
        self._is_warming = apply_slow_start(self.hosts, self._target.slow_start_s, now)
        can_fail_over = any(other.health for other in self.failover)
        self._selection = select(self.hosts, self._target, self._here, can_fail_over)
        live = self._selection.live
        # Rejections are quick, so they would attract calls. Nobody knows which half of a split pool is right.
        takes_turns = self.scoreboard.is_split and self._target.balance == "least_request"
        self._balancer = self._turns if takes_turns else self._configured
        planned = self._balancer, live, [host.weight for host in live]
        if planned != self._planned:  # this runs every second, and planning a large pool is costly
            self._planned = planned
            if live and not self.live:
                self.wait.stop()
            elif self.live and not live:
                self.wait.start(now)
            self.live = live
            if self._balancer is not None:
                self._balancer.rebuild(live)
        registered = sum(host.share for host in self.hosts)
        self.health = self._capacity.health(self._selection.usable_weight, registered, now)
        self._on_change()

    def record(self, host: H, result: Result) -> None:
        was_ejected = host.health.breaker.phase.was_ejected
        self.scoreboard.record(host.health, result)
        if was_ejected != host.health.breaker.phase.was_ejected:
            self.refresh(result.ended)
        self._weigh_if_due(result.ended)

    def record_latency(self, host: H, started: float, now: float) -> None:
        self.scoreboard.record_latency(host.health, started, now)
        self._weigh_if_due(now)

    def _weigh_if_due(self, now: float) -> None:
        if self.scoreboard.is_due() and self.scoreboard.weigh(self._live_elsewhere()):
            self.refresh(now)

    def _live_elsewhere(self) -> list[list[H]]:
        return [other.live for other in self.failover if other.health]

    def tick(self, now: float) -> None:
        """Called each second."""
        was_avoided = False
        for host in self.hosts:
            was_avoided |= host.health.rank is Rank.AVOIDED
            host.health.expire(now)
        has_changed = self.scoreboard.tick(self._live_elsewhere(), now)
        if has_changed or was_avoided or self._is_warming or self.failover:
            self.refresh(now)

    @property
    def is_failing_over(self) -> bool:
        """Whether a share of the requests goes to other targets, although this one may have instances."""
        return self._is_proportional and self.health < 1

    @property
    def only_live(self) -> H | None:
        """The instance that `pick` would return for every request, if there is such a one."""
        if len(self.live) != 1 or self.is_failing_over or self.live[0].health.has_open_failures:
            return None
        return self.live[0]

    def hosts_in_use(self) -> list[H]:
        """The instances that get requests now, here or in the targets to which this one fails over."""
        if self.is_failing_over:
            shares = load_shares([picker.health for picker in (self, *self.failover)])
            pickers = [self, *compress(self.failover, shares[1:])]
            return [host for picker in pickers for host in picker.live]
        return next((picker.live for picker in (self, *self._failover_in_order()) if picker.live), [])

    # --- a request's first attempt -------------------------------------------------------------------

    def pick(self, key: int | None, now: float, *, here: bool = False) -> H | None:
        """The instance for the next request. Returns None if `pick_elsewhere` must decide.

        `key` is the request's hash, for consistent hashing. `here` disables fail-over.
        """
        live = self.live
        if not live or (self.is_failing_over and not here and self._should_fail_over(key)):
            return None
        host = least_request(live, self.random) if self._balancer is None else self._balancer.pick(live, key)
        if host.is_full and key is None:
            host = self.pick_with_room(host) or host
        return self._reconsider(host, key, now, here) if host.health.has_open_failures else host

    def _reconsider(self, host: H, key: int | None, now: float, here: bool) -> H | None:
        """Decides on a request for an instance that has just failed."""
        health = host.health
        if health.breaker.phase in (Phase.SUSPECT, Phase.RELAPSED):
            self._weigh_if_due(now)  # another instance may have done better since
            if host.health.is_ejected:
                return self.pick(key, now, here=here)
            if not here and (other := self._pick_for_comparison(key, now)):
                return other
        # Until it succeeds again, an instance that was ejected gets one call at a time.
        has_trial_call = health.breaker.phase.was_ejected and _has_open_calls(host)
        if has_trial_call or self._is_user_away(host, key, now):
            return self._pick_substitute(key, now, here) or host
        return host

    def _pick_for_comparison(self, key: int | None, now: float) -> H | None:
        """Picks an instance in another zone or target now and then, which may show that ours are broken."""
        if not self.scoreboard.lacks_comparison or now < self._compared_at + COMPARISON_INTERVAL_S:
            return None
        self._compared_at = now
        other = self._pick_distant(key, now)
        return other if other is not None and not other.health.has_streak else None

    def _pick_substitute(self, key: int | None, now: float, here: bool) -> H | None:
        """Picks the next instance, near or distant, against which nothing speaks for this user."""

        def is_fit(host: H) -> bool:
            return host.health.is_clear and not self._is_user_away(host, key, now)

        if near := list(filter(is_fit, self.live)):
            return self.pick_among(near, key)
        other = None if here else self._pick_distant(key, now)
        return other if other is not None and is_fit(other) else None

    def _is_user_away(self, host: H, key: int | None, now: float) -> bool:
        """Open calls keep a user away only while none succeeds. A busy instance always has some."""
        is_on_trial = host.health.has_streak and _has_open_calls(host)
        return host.health.failing_users.is_away(key, self.scoreboard.policy, now, is_on_trial)

    def _pick_distant(self, key: int | None, now: float) -> H | None:
        standby = self._selection.standby
        return least_request(standby, self.random) if standby else self._pick_failover(key, now)

    def pick_among(self, some: list[H], key: int | None) -> H:
        """Picks among `some` live instances. A hashed request goes where it would go without the others."""
        if key is not None and isinstance(self._balancer, HashBalancer):
            return self._balancer.pick_among(some, key)
        return least_request(some, self.random)

    def pick_with_room(self, full: H) -> H | None:
        """Picks an instance that can probably begin a request sooner than `full`, which has a queue."""
        live = self.live
        at = int(self.random() * len(live)) if len(live) > ROOM_SCAN_MAX else 0
        near = (live[(at + offset) % len(live)] for offset in range(min(len(live), ROOM_SCAN_MAX)))
        # An instance without a limit never says that it is full.
        found = [host for host in near if has_room(host) and (host.has_queue or host.active <= full.active)]
        return least_request(found, self.random) if found else None

    # --- when no instance here takes it --------------------------------------------------------------

    def pick_elsewhere(self, key: int | None, started: float, now: float) -> H | NoInstance:
        """Decides on a request that began at `started`, and for which `pick` has returned None."""
        if host := self._fail_over(key, now) or self._pick_reserve():
            return host
        waiting_for = (self, *(other for other in self.failover if other.has_unreachable))
        may_wait = any(picker.expects_instance(started, now) for picker in waiting_for)
        return NoInstance.WAIT if may_wait else NoInstance.FAIL

    @property
    def has_unreachable(self) -> bool:
        return any(not host.health.is_reachable and host.health.is_eligible for host in self.hosts)

    def expects_instance(self, started: float, now: float, *, connected: bool = False) -> bool:
        """Whether a request should wait for an instance. `connected`: another instance has a connection.

        Never behind a silent link. A refused dial, however, may be only a restart.
        """
        if not self.can_wait or (self.is_link_silent and self.has_unreachable):
            return False
        return self.wait.can_wait(started, now, connected=connected)

    def expects_app(self, started: float, now: float) -> bool:
        """Whether a request should wait for an instance, if it finds an application down."""
        return self.can_wait and self.wait.can_wait_for_app(started, now)

    def reachable_host(self) -> H | None:
        return next((host for host in (*self.live, *self._selection.standby) if host.seems_reachable), None)

    def pick_after_wait(self, key: int | None, reachable: H | None, now: float) -> H | None:
        """Like `pick`, but prefers `reachable` or a fail-over to an instance that still seems to be away."""
        host = self.pick(key, now)
        if host is None or host.seems_reachable:
            return host
        may_fail_over = self._is_proportional or host.is_app_down
        return reachable or (self._fail_over(key, now) if may_fail_over else None) or host

    def _should_fail_over(self, key: int | None) -> bool:
        healths = [picker.health for picker in (self, *self.failover)]
        return bool(pick_target(healths, self._point(key, b"leave")))

    def _fail_over(self, key: int | None, now: float) -> H | None:
        if self._is_proportional:
            index = pick_target([other.health for other in self.failover], self._point(key, b"away"))
            if index is not None and (host := self.failover[index].pick(key, now, here=True)):
                return host
        return self._pick_failover(key, now)

    def _point(self, key: int | None, salt: bytes) -> float:
        """A number in [0, 1) that selects the target. It is random, unless the request has a hash."""
        return self.random() if key is None else to_fraction(hash64(b"%d" % key, salt))

    def _failover_in_order(self) -> list[Picker[H]]:
        return sorted(self.failover, key=lambda other: not other.health)

    def _pick_failover(self, key: int | None, now: float, failed: H | None = None) -> H | None:
        for other in self._failover_in_order():
            if (host := other.pick(key, now, here=True)) is not None and host is not failed:
                return host
        return None

    def _pick_reserve(self, failed: H | None = None) -> H | None:
        """Picks among the instances that would get the requests if the live ones were gone."""
        for group in (self._selection.standby, self._selection.reserve):
            if others := [host for host in group if host is not failed]:
                return least_request(others, self.random)
        return None

    # --- retries -------------------------------------------------------------------------------------

    def has_other_instances(self, failed: H | None) -> bool:
        groups = [picker.live for picker in (self, *self.failover)]
        groups += self._selection.standby, self._selection.reserve
        return any(host is not failed for group in groups for host in group[:2])

    def pick_for_retry(
        self,
        failed: H | None,
        tried: Collection[object],
        key: int | None,
        number: int,
        policy: RetryPolicy | None,
        now: float,
    ) -> H | None:
        """Picks an instance other than `failed` for attempt `number`, and prefers those not yet `tried`.

        It is an avoided one only if `failed` has not even taken its last request.
        """
        if self._is_proportional:
            stays = can_retry_same_target(number, policy)
            if untried := self._pick_untried({failed, *tried}, key, stays):
                return untried
        others = [host for host in self.live if host is not failed]
        if choice := [host for host in others if host not in tried] or others:
            return self.pick_among(choice, key)
        has_answered = failed is None or failed.health.breaker.streak.last_status != NO_RESPONSE
        return self._pick_failover(key, now, failed) or (None if has_answered else self._pick_reserve(failed))

    def _pick_untried(self, tried: Collection[object], key: int | None, stays: bool) -> H | None:
        """Prefers instances that have not just failed, then near targets.

        Unless the retry `stays`, the targets in which the request has failed come last.
        """
        pickers = [self, *self.failover]
        if not stays:
            pickers.sort(
                key=lambda picker: any(host.health.has_streak and host in tried for host in picker.hosts)
            )
        untried = [(picker, [host for host in picker.live if host not in tried]) for picker in pickers]
        well = [(picker, [host for host in hosts if not host.health.has_streak]) for picker, hosts in untried]
        return next((picker.pick_among(hosts, key) for picker, hosts in well + untried if hosts), None)


def _has_open_calls(host: Host) -> bool:
    return host.active > host.health.idle_streams


def has_room(host: Host) -> bool:
    """Whether an instance may get the requests of a full one.

    An instance that fails its calls at once always has room, and must not attract them.
    """
    health = host.health
    return not (host.is_full or health.has_streak or health.is_failing or health.rank)
