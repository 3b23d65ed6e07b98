"""The state of one supervised instance, and the decisions that follow from it. Sans-IO.

The driver, `supervisor.py` with its parts, calls an `on_` method for each event, and does what that returns
or what a property then demands. Times are monotonic seconds.
"""

import math
from collections.abc import Mapping, Sequence
from enum import Enum, IntEnum, auto
from typing import Any, NamedTuple

from weft.probing.rules import ProbeResult

STARTING = "starting"
IN_SERVICE = "in service"
UNROUTED = "healthy, but gets no calls"
STOPPING = "stopping"
OUT_OF_SERVICE = "out of service"
CUT_OFF = "serving, but cut off"

TTL_S = 15  # of the instance's check
REPORT_S = TTL_S / 3
POLL_S = 0.25  # the check interval until the application listens
WATCH_S = 1.0  # the check interval from then on
ROUTED_S = 60.0  # how often a unit asks the registry whether a route leads to it; every unit of a fleet does
UNROUTED_S = 5.0  # the same while none does
SILENT_S = 10.0  # how long an application may start before a warning
STARTS_MAX = 3  # attempts to start a sidecar that has never served
STEADY_S = 5.0  # a sidecar that ran this long restarts without a pause
RETRY_DELAY_S = 1.0  # that pause
CALM_S = 5.0  # the pause after a refusal, which only an operator can end
USAGE_ERROR = 2  # the exit code
NOTICE_S = 1.0  # the time for callers, including peers, to learn that an instance is leaving
CLOSING_S = 5.0  # the longest maintenance for callers without another instance, whose calls wait for 10 s


class HealthResult(NamedTuple):
    """The result of a health check. `host` is the loopback address that the application listens on, or ""."""

    is_healthy: bool
    note: str = ""
    host: str = ""
    is_misconfigured: bool = False  # the cause is a wrong setting, so waiting will not help
    failure: ProbeResult = ProbeResult.FAILED  # how, if it is not healthy
    exposed: tuple[str, ...] = ()  # where a healthy or misconfigured application listens beyond loopback


class Routing(NamedTuple):
    """Why no route leads to the instance, and where calls go instead and find no healthy instance."""

    reason: str = ""
    unserved: tuple[str, ...] = ()


class Phase(IntEnum):
    """How far the start has come. It never goes back."""

    WAITING = 0  # for the first sidecar
    CHECKING = 1  # a sidecar has served
    ANNOUNCING = 2  # the instance is healthy, and waits for the registry's probe of its sidecar
    READY = 3


class Warnings(NamedTuple):
    """What a check has newly found."""

    is_exposed: bool
    is_not_ready: bool


class AfterExit(NamedTuple):
    """What follows the exit of a sidecar: the supervisor ends with `problem`, or starts another one."""

    problem: str = ""
    delay_s: float = 0.0


class Retry(NamedTuple):
    """What follows a failed step. `is_news`: the log does not have this cause yet."""

    delay_s: float
    is_news: bool


class Spare(Enum):
    """Which callers have another instance, as far as the registry tells."""

    ALL = auto()
    SOME = auto()  # the service has one, but a subset has none
    NONE = auto()
    UNKNOWN = auto()  # no leader answers, so callers would not learn of maintenance either


class DrainStep(Enum):
    MOVE_ALL = auto()  # maintenance, until no request is open
    SERVE_ON = auto()  # callers leave if they have another instance; waits for the requests from before
    CLOSE = auto()  # a short maintenance, for callers that the sidecar cannot ask, such as Envoy


class DrainOrder(NamedTuple):
    """A step of a drain. It waits `notice_s`, and then for requests, but not beyond the time `until`."""

    step: DrainStep
    notice_s: float
    until: float


class Core:
    """Only the `on_` methods change the attributes."""

    def __init__(self, *, is_gateway: bool = False, is_successor: bool = False) -> None:
        self._is_gateway = is_gateway
        self.phase = Phase.WAITING
        self.is_owner = not is_successor  # only the owner changes the registration
        self.is_ending = False
        self.has_given_up = False  # no other supervisor would fare better
        self.stop_signal = 0  # the signal that began the end
        self._waits_for = ""
        # the sidecar
        self._exits = 0
        self._rejections = 0  # exits in a row with USAGE_ERROR
        self._sidecar: Mapping[str, Any] | None = None  # its `/ready`; None while it is ready and connected
        self._obstacle = ""  # why no new sidecar starts
        self._is_registration_refused = False
        # the application
        self.redirect_problem = ""
        self.verdict = HealthResult(is_healthy=False)
        self._noted: HealthResult | None = None  # the last verdict that no start or drain has explained
        self._exposed: tuple[str, ...] = ()
        self.has_passed = False  # a check, ever
        self._starts_until = math.inf
        # the registry
        self._reported: HealthResult | None = None
        self._reported_at = -math.inf
        self.report_error = ""
        self._is_report_refused = False
        self._tried_token = ""  # what the token file had at the last attempt to change the token
        self._tried_token_at = -math.inf
        self.must_resume = False  # register again, because the registry's record may be missing or outdated
        self.routing = Routing()
        self._routing_ends = -math.inf
        # the drain
        self.is_drained = False  # the application is stopping, or has stopped
        self.is_leaving = False  # and it will not start again
        self.is_outage = False  # no leader answered when the drain began
        self.own_maintenance: list[str] = []  # the ids that a drain for the unit may have put there
        self.drain: DrainOrder | None = None  # the step that is due
        self._drain_ends = 0.0
        self._stops_application = False
        self._must_close = False
        self._serves_on = False  # it is leaving, and callers may not learn that from the registry

    # --- start and end ---

    def on_waiting(self, reason: str) -> None:
        self._waits_for = reason

    def on_inherited(self, *, is_drained: bool, is_outage: bool, own_maintenance: Sequence[str]) -> None:
        """The old supervisor of a hot restart has told its state."""
        self.is_drained = is_drained
        self.is_outage = is_outage
        self.own_maintenance = list(own_maintenance)

    def on_succeeding(self, *, has_passed: bool) -> None:
        self.has_passed = has_passed

    def on_restarted(self, *, has_passed: bool) -> None:
        """The last supervisor has died beside a running application, so no failure may end this one."""
        self.phase = Phase.CHECKING
        self.has_passed = has_passed

    def on_sidecar_serves(self, *, is_credential_old: bool) -> None:
        """The first sidecar serves, and in a hot restart the old supervisor has let go."""
        # A successor registers again, because its version or its settings may describe the instance anew.
        self.must_resume = is_credential_old or not self.is_owner
        self.is_owner = True
        self.phase = Phase.CHECKING
        self._waits_for = ""

    @property
    def must_announce(self) -> bool:
        """Whether callers have learned of a healthy application. In an outage, they know it from before."""
        is_known = self.must_resume or self._reported == self.verdict
        return self.phase is Phase.CHECKING and self.verdict.is_healthy and is_known and not self.is_ending

    def on_announcing(self) -> None:
        self.phase = Phase.ANNOUNCING

    @property
    def is_announced(self) -> bool:
        return self.phase >= Phase.ANNOUNCING

    def on_announced(self) -> None:
        self.phase = Phase.READY

    def on_replaced(self) -> None:
        self.is_owner = False

    def on_giving_up(self) -> None:
        self.has_given_up = True

    def on_end(self, stop_signal: int = 0) -> bool:
        """Returns whether this is the first cause to end, which alone decides the exit code."""
        if self.is_ending:
            return False
        self.is_ending = True
        self.stop_signal = stop_signal
        return True

    # --- the sidecar ---

    def on_sidecar_exit(self, code: int, ran_s: float, *, is_credential_old: bool) -> AfterExit:
        self._exits += 1
        self._rejections = self._rejections + 1 if code == USAGE_ERROR else 0
        if self._rejections and self.phase is Phase.WAITING:
            return AfterExit("the sidecar rejected its settings")
        if not self.is_owner:
            return AfterExit("the new sidecar failed to start")
        if not is_credential_old:  # or else a new credential may help
            if self._is_gateway and not self.is_announced:
                return AfterExit("the gateway failed to start")
            if self.phase is Phase.WAITING and self._exits >= STARTS_MAX:
                return AfterExit("the sidecar failed to start")
        if self._rejects_settings:
            return AfterExit(delay_s=CALM_S)
        return AfterExit(delay_s=RETRY_DELAY_S if ran_s < STEADY_S else 0.0)

    @property
    def _rejects_settings(self) -> bool:
        """Settings that have served are hardly wrong. A sidecar may only have missed a temporary file."""
        return self._rejections >= STARTS_MAX

    def on_restart_failed(self, error: str, *, is_refusal: bool) -> Retry | None:
        """The next sidecar has got no credential, or no process. None: the supervisor ends with that error,
        which it does only if no sidecar has served."""
        if self.phase is Phase.WAITING:
            return None
        is_news = error != self._obstacle
        self._obstacle = error
        self._is_registration_refused = is_refusal
        return Retry(CALM_S if is_refusal else RETRY_DELAY_S, is_news)

    def on_restart_goes_on(self) -> None:
        self._obstacle = ""
        self._is_registration_refused = False
        self._reported_at = -math.inf  # a check that was registered anew is critical

    @property
    def has_calls_to_drain(self) -> bool:
        return not (self.is_drained or self._obstacle)

    def on_sidecar_state(self, state: Mapping[str, Any] | None) -> None:
        """`state` is the sidecar's `/ready`, {} while none runs, or None if it is ready and connected."""
        if state is None:
            self._rejections = 0
        self._sidecar = state if self.phase is Phase.READY else None

    @property
    def must_turn_callers_away(self) -> bool:
        """Whether the registry does not tell callers of a drain or a failed check, so the sidecar must.

        Each caller then leaves only if it has another instance.
        """
        is_cut_off = bool(self.report_error) or self._sidecar is not None
        has_failed = self.phase is Phase.READY and is_cut_off and not self.verdict.is_healthy
        return self.is_outage or self._serves_on or has_failed

    def on_redirect(self, problem: str) -> None:
        self.redirect_problem = problem

    # --- the token ---

    @property
    def is_refused(self) -> bool:
        """Whether the registry refuses the token in use, so that another one is worth looking for."""
        return self._is_registration_refused or self._is_report_refused

    def must_try_token(self, in_file: str, now: float, *, has_news: bool) -> bool:
        """`in_file` is the token file's new token, or "". It is tried at once, and all else at a calm pace.

        `has_news`: there is such a token, or the credential still belongs to an earlier one.
        """
        is_due = in_file not in ("", self._tried_token) or now - self._tried_token_at >= CALM_S - WATCH_S / 2
        return is_due and (has_news or self.is_refused)

    def on_token_tried(self, in_file: str, now: float) -> None:
        self._tried_token = in_file
        self._tried_token_at = now

    # --- checks and reports ---

    def is_open_at_start(self, result: HealthResult) -> bool:
        """Whether the check finds an open port before any has passed. Later, that stops nothing."""
        return bool(result.exposed) and not self.has_passed

    def on_check(self, result: HealthResult, now: float, *, is_due_to_load: bool = False) -> Warnings:
        """A failure that is due to load leaves the last verdict standing."""
        self.verdict = verdict = self._noted if is_due_to_load and self._noted else result
        self.has_passed |= verdict.is_healthy
        is_exposed = bool(verdict.exposed) and verdict.exposed != self._exposed
        self._exposed = verdict.exposed or self._exposed
        if self.is_drained or self._starts_until == math.inf:  # after a drain, the application starts anew
            self._starts_until = now + SILENT_S
        has_cause = verdict.is_healthy or verdict.host or verdict.is_misconfigured
        is_explained = self.is_drained or (not has_cause and now < self._starts_until)
        if is_explained or verdict == self._noted:
            return Warnings(is_exposed, is_not_ready=False)
        self._noted = verdict
        return Warnings(is_exposed, not (verdict.is_healthy or self.is_ending or self._is_gateway))

    @property
    def check_interval_s(self) -> float:
        return WATCH_S if self.verdict.is_healthy or self.verdict.host else POLL_S

    def must_report(self, now: float) -> bool:
        """Whether the verdict has changed, the check's TTL needs a renewal, or a drain waits for its end.

        An instance that may not register reports nothing, so that it leaves the catalog.
        """
        if self._is_registration_refused:
            return False
        is_due = now - self._reported_at >= REPORT_S - WATCH_S / 2  # a tick may come a little early
        return is_due or self.verdict != self._reported or self.must_end_maintenance

    def on_reported(self, verdict: HealthResult, now: float) -> None:
        self._reported = verdict
        self._reported_at = now
        self.report_error = ""
        self._is_report_refused = False

    def on_report_failed(self, error: str, *, is_refusal: bool = False) -> None:
        self.report_error = error
        self._is_report_refused = is_refusal

    def on_forgotten(self) -> None:
        """The agent no longer knows the instance, and no server could give it a new credential."""
        self.must_resume = True

    def on_relabeled(self) -> None:
        """The next report registers the new metadata. No drain ends before that."""
        self.must_resume = True
        self._reported_at = -math.inf

    def on_resumed(self) -> None:
        self.must_resume = False

    def must_ask_routing(self, now: float) -> bool:
        return now >= self._routing_ends and self.is_serving

    def on_routing(self, routing: Routing, now: float) -> None:
        self.routing = routing
        self._routing_ends = now + (UNROUTED_S if routing.reason else ROUTED_S)

    # --- drains ---

    def on_unit_stops(self, *, for_good: bool = False) -> None:
        self.is_drained = True
        self.is_leaving = for_good

    def on_drain(
        self, spare: Spare, now: float, timeout_s: float, *, stops_application: bool, is_member: bool = False
    ) -> None:
        """Begins a drain before the application or the sidecar stops. Callers dial a member by its name."""
        self._drain_ends = now + timeout_s
        self._stops_application = stops_application
        self.is_outage |= spare is Spare.UNKNOWN
        # A gateway drains its connections itself. Callers of a member stay until it dismisses them.
        is_brief = self._is_gateway or (is_member and stops_application)
        if spare is Spare.UNKNOWN:
            self._serve_on(spare)
            until = now if is_brief else self._drain_ends
            self.drain = DrainOrder(DrainStep.SERVE_ON, NOTICE_S, until) if stops_application else None
        elif is_brief:
            self.drain = DrainOrder(DrainStep.CLOSE, NOTICE_S, now)
        elif spare is Spare.ALL:
            self.drain = DrainOrder(DrainStep.MOVE_ALL, 0.0, self._drain_ends)
        else:
            self._serve_on(spare)

    def on_spare(self, spare: Spare) -> None:
        """A new answer during maintenance. Two instances that stop together have counted on each other."""
        if spare is Spare.UNKNOWN:
            self._serves_on = True  # for the callers that have not heard of the maintenance
        elif spare is not Spare.ALL:
            self._serve_on(spare)

    def on_drain_step_ended(self, now: float, *, has_failed: bool = False) -> None:
        """`has_failed`: maintenance has not brought the requests to an end, so callers may not know of it."""
        assert self.drain is not None
        if has_failed and now < self._drain_ends:
            self._serve_on(Spare.UNKNOWN)
        elif self.drain.step is DrainStep.SERVE_ON and self._must_close:
            self.drain = DrainOrder(DrainStep.CLOSE, NOTICE_S, min(self._drain_ends, now + CLOSING_S))
        else:
            self.drain = None

    def _serve_on(self, spare: Spare) -> None:
        self._serves_on = True
        self._must_close = spare is Spare.SOME and self._stops_application
        notice_s = 0.0 if spare is Spare.NONE else NOTICE_S
        until = self._drain_ends - (NOTICE_S if self._must_close else 0.0)
        self.drain = DrainOrder(DrainStep.SERVE_ON, notice_s, until)

    def on_unit_drained(self, ids: Sequence[str]) -> None:
        """`ids` were in no maintenance before the drain. In an outage, none has begun."""
        if not self.is_outage:
            self.own_maintenance = [*self.own_maintenance, *ids]

    def on_unit_starts(self) -> None:
        self.is_drained = False
        self.is_outage = False
        self._serves_on = False

    @property
    def must_end_maintenance(self) -> bool:
        return bool(self.own_maintenance) and not self.is_drained

    def on_maintenance_ended(self) -> None:
        self.own_maintenance = []

    # --- what others are told ---

    def status(self) -> tuple[str, str]:
        """Returns the state for `systemctl status` and doctor, and its reason."""
        sidecar = self._sidecar
        if self.stop_signal or self.is_leaving:
            return STOPPING, ""
        if self._obstacle:
            return OUT_OF_SERVICE, self._obstacle
        if self._rejects_settings:
            return OUT_OF_SERVICE, "its sidecar rejects its settings; see its log"
        if self.phase is not Phase.READY:
            return STARTING, self._waits_for or ("" if self.verdict.is_healthy else self.verdict.note)
        if sidecar is not None and not sidecar.get("ready"):
            return OUT_OF_SERVICE, sidecar.get("reason") or "its sidecar is restarting"
        if not self.verdict.is_healthy:
            return OUT_OF_SERVICE, self.verdict.note
        if self.report_error:
            return CUT_OFF, f"failed to report its health: {self.report_error}"
        if sidecar is not None and not sidecar.get("registry_connected"):
            return CUT_OFF, "its sidecar reaches no server, and gets no changes"
        return (UNROUTED, self.routing.reason) if self.routing.reason else (IN_SERVICE, "")

    @property
    def is_serving(self) -> bool:
        """Whether the instance would serve a call."""
        return self.status()[0] in (IN_SERVICE, UNROUTED, CUT_OFF)

    @property
    def maintenance_problem(self) -> str:
        """Why the drain has not ended although the application's unit has started, or ""."""
        if not self.must_end_maintenance:
            return ""
        return f"it is in maintenance ({self.report_error})" if self.report_error else "it is in maintenance"
