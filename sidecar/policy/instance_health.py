"""Sans-IO. What one sidecar knows of one instance, and the state that follows from it.

Only the registry excludes an instance. All other evidence ranks it, and expires unless it is repeated.
`_derive_state` is the one place that weighs the evidence. Times are monotonic seconds.
"""

from collections import Counter
from dataclasses import dataclass, field

from weft.kernel.instance_states import State

from ..config.traffic import EjectionPolicy

LONG_AGO = float("-inf")
REPORT_S = 2.5  # how long a report or a sign of load holds; sidecars repeat their reports each second
# The shortest and longest wait of an ejected instance for its first, second and further trial calls. A failed
# trial costs a call, so the wait lasts until the ejection has spared SPARED_CALLS calls.
TRIAL_WAITS_S = (2.0, 8.0), (8.0, 30.0), (8.0, 60.0)
TRIAL_S, SPARED_CALLS = TRIAL_WAITS_S[0][0], 15
UNTRIED_S = 10.0  # an ejection ends if no call comes for a trial in this time
FORGIVE_S = 30.0  # each such time in service takes one ejection off the count
LATELY_S = 5.0
REFUSALS_MAX = 4  # more 503s in a row, at an instance without other work, were an outage
RUN_KINDS_MAX = 8
ANY_KIND = b""  # the kind of a failure that belongs to no request, or whose kind is not kept


@dataclass(slots=True)
class Run:
    """Failures in a row, by kind of request. `since` is when the first of the calls began."""

    since: float
    count: int = 0
    gateway_errors: int = 0  # 502, 503, 504 or no response, in a row
    last_status: int = 0  # 0: there was no response
    kinds: Counter[bytes] = field(default_factory=Counter)

    def add(self, kind: bytes, http_status: int) -> None:
        self.count += 1
        self.gateway_errors = self.gateway_errors + 1 if http_status in (0, 502, 503, 504) else 0
        self.last_status = http_status
        self.kinds[kind if kind in self.kinds or len(self.kinds) < RUN_KINDS_MAX else ANY_KIND] += 1


@dataclass(slots=True)
class Ejection:
    cause: str
    began_at: float
    trial_at: float = 0.0  # from then on, the instance may get one call
    early_trial_at: float = 0.0  # the same, once enough calls were spared
    spared: float = 0.0  # the calls that it would have had since its last trial


class InstanceHealth:
    """The methods are events, and each brings `state` up to date."""

    __slots__ = (
        "_busy_until", "_failed_at", "_idle", "_is_passing", "_is_reachable", "_passes_check", "_penalty",
        "_report", "_report_until", "_returned_at", "answered_at", "answered_up_to", "ejection", "ejections",
        "errors", "extra_load", "state", "timeouts",
    )  # fmt: skip

    def __init__(self, is_passing: bool = True) -> None:
        self._is_passing = is_passing  # according to the registry
        self._is_reachable = True  # False while every dial to an instance in another cluster fails
        self._passes_check = True  # according to our own active check
        self._report = State.SERVING  # what its sidecar has said, or the silence of that sidecar
        self._report_until = self._busy_until = LONG_AGO
        self.errors: Run | None = None  # since its last success
        self.timeouts: Run | None = None  # since its last answer
        self._failed_at = LONG_AGO
        self.answered_at = LONG_AGO  # when it last began a response
        self.answered_up_to = LONG_AGO  # when the newest call began that it has answered
        self.ejection: Ejection | None = None
        self.ejections = 0  # recent ejections and failed trials
        self._returned_at = LONG_AGO
        self._penalty = self._idle = 0
        self.extra_load = 0  # what least-request balancing adds to the open calls
        self.state = State.SERVING if is_passing else State.CRITICAL

    def _derive_state(self) -> State:
        if not self._is_passing:
            return State.CRITICAL
        if not self._is_reachable:
            return State.UNREACHABLE
        if self.ejection is not None:
            return State.EJECTED
        if self._report is not State.SERVING:
            return self._report
        if not self._passes_check:
            return State.CHECK_FAILED
        return State.BUSY if self.is_busy else State.SERVING

    def _update(self) -> None:
        self.state = self._derive_state()
        self.extra_load = self._penalty + self.is_busy - self._idle

    @property
    def reason(self) -> str:
        if self.ejection is not None and self.state is State.EJECTED:
            return f"{self.state.reason}: {self.ejection.cause}"
        return self.state.reason

    @property
    def is_busy(self) -> bool:
        return self._busy_until != LONG_AGO

    @property
    def is_passing(self) -> bool:
        return self._is_passing

    @property
    def is_reachable(self) -> bool:
        return self._is_reachable

    def has_failed_lately(self, now: float) -> bool:
        return now - self._failed_at < LATELY_S

    def is_due_for_trial(self, now: float) -> bool:
        """Whether a call may try it. That is pointless while its own sidecar advises against it."""
        if self.state is not State.EJECTED or self._report is not State.SERVING or not self._passes_check:
            return False
        return self.ejection is not None and now >= self.ejection.trial_at

    # --- what others say -----------------------------------------------------------------------------

    def set_passing(self, is_passing: bool) -> None:
        if is_passing and not self._is_passing:
            self._is_reachable = True
            self.start_anew()
        self._is_passing = is_passing
        self._update()

    def set_reachable(self, is_reachable: bool) -> None:
        self._is_reachable = is_reachable
        self._update()

    def set_check_result(self, passes: bool) -> None:
        if passes and not self._passes_check:
            self.start_anew()
        self._passes_check = passes
        self._update()

    def on_report(self, state: State, now: float) -> None:
        """Takes the word of the instance's sidecar. It says SERVING once, after a recovery or a restart."""
        if state is State.SERVING:
            self.start_anew()
        elif state is State.BUSY:
            self._report = State.SERVING
            self.on_load(now)
        else:
            self._report, self._report_until = state, now + REPORT_S
            self._update()

    def start_anew(self) -> None:
        """Forgets what earlier calls have shown."""
        self._report, self._busy_until, self._penalty = State.SERVING, LONG_AGO, 0
        self.errors = self.timeouts = self.ejection = None
        self.ejections, self._failed_at = 0, LONG_AGO
        self._update()

    # --- what our calls show -------------------------------------------------------------------------

    def on_load(self, now: float) -> None:
        self._busy_until = now + REPORT_S
        self._update()

    def on_refusal(self, now: float) -> None:
        """Counts a refusal for load as an open call for a while, because quick refusals attract calls."""
        self._penalty, self._failed_at = self._penalty + 1, now
        self._update()

    def on_error(self, kind: bytes, http_status: int, started: float, now: float) -> None:
        self.errors = self.errors or Run(started)
        self.errors.add(kind, http_status)
        self._failed_at = now
        self._penalty += self.ejection is not None  # it gets calls only because nothing better can take them
        self._update()

    def on_timeout(self, kind: bytes, started: float) -> None:
        """The instance may still work on an expired call, so that stays load for a while. It is a failure
        only if the instance has answered no other call since it began."""
        self._penalty += 1
        self._update()
        if self.answered_at <= started:
            if self.timeouts is None or self.answered_at > self.timeouts.since:
                self.timeouts = Run(started)
            self.timeouts.add(kind, 0)

    def on_answer(self, started: float, now: float) -> None:
        """A good response has begun. The run of errors stays until one has also ended well."""
        self.timeouts = None
        if self.ejection is not None and started >= self.ejection.began_at:
            self._end_ejection(now)
        elif self.is_busy and self._penalty:  # it refuses some calls, and serves others
            self.on_load(now)

    def on_success(self, now: float) -> None:
        run, self.errors = self.errors, None
        if run is not None and run.last_status == 503 and run.count <= REFUSALS_MAX:
            self.on_load(now)  # those were refusals for load

    def set_idle_streams(self, count: int) -> None:
        if count != self._idle:
            self._idle = count
            self._update()

    # --- ejection ------------------------------------------------------------------------------------

    def eject(self, cause: str, policy: EjectionPolicy, now: float) -> None:
        if self.ejections:
            forgiven = int((now - self._returned_at) / (policy.base_s or FORGIVE_S))
            self.ejections = max(0, self.ejections - forgiven)
        self.ejection = Ejection(cause, now)
        self.postpone_trial(policy, now)
        self._update()

    def postpone_trial(self, policy: EjectionPolicy, now: float) -> None:
        """Called at the ejection, and when a trial call is sent."""
        if (ejection := self.ejection) is None:
            return
        self.ejections += 1
        step = self.ejections + (self.timeouts is not None)  # a trial that hangs costs a whole deadline
        waits_s = TRIAL_WAITS_S[min(step, len(TRIAL_WAITS_S)) - 1]
        ends = (now + min(policy.base_s * self.ejections or it, policy.max_s) for it in waits_s)
        ejection.early_trial_at, ejection.trial_at = ends
        ejection.spared = 0.0

    def advance_trial(self, at: float) -> None:
        if self.ejection is not None:
            self.ejection.trial_at = min(self.ejection.trial_at, at)

    def _end_ejection(self, now: float) -> None:
        self.ejection, self._returned_at, self._penalty = None, now, 0
        self._update()

    def tick(self, now: float, fair_share: float = 0.0) -> None:
        """Called each second, to let old evidence expire. `fair_share` is the pool's calls per instance."""
        if self.state is State.SERVING and not self._penalty:
            return
        self._penalty //= 2
        if now >= self._busy_until:
            self._busy_until = LONG_AGO
        if now >= self._report_until:
            self._report = State.SERVING
        if (ejection := self.ejection) is not None:
            ejection.spared += fair_share
            if ejection.spared >= SPARED_CALLS:
                self.advance_trial(max(now, ejection.early_trial_at))
            if now >= ejection.trial_at + UNTRIED_S:
                self._end_ejection(now)
        self._update()
