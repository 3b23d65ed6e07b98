"""The main loop of `weft run`: runs an application beside its proxy, by the same steps as a systemd unit.

It waits for the proxy and the upstreams, and starts the application. On a signal, it has the instance
drained, and stops the application. Once that has ended, the proxy leaves the mesh. No fate of the proxy stops
an application that has served.
"""

import contextlib
import math
import signal
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from functools import partial
from typing import NamedTuple, Protocol

from weft.host import open_files, systemd
from weft.kernel.errors import EnvironmentProblem, Unavailable

from .application import FORWARDED, Application, Program
from .channel import Message
from .children import SIGNALLED, reap
from .events import Events
from .log import Log
from .proxy import Proxy
from .steps import UPSTREAMS_S, Step

POLL_S = 0.25  # for the upstreams
RETURN_S = 10.0  # how long the end waits for a proxy that must still start
LATE_LEAVE_S = 1.0  # for deregistering at a registry that has missed --registry-timeout
NOT_JOINED = "the instance has not joined the mesh within --registry-timeout; check the agent and --http-addr"
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
SIGNALS = (*_STOP_SIGNALS, *FORWARDED)


class Launch(NamedTuple):
    """What a runner runs. Only the proxy reads `plan`."""

    program: Program
    is_job: bool  # the application has no port
    proxy_command: Sequence[str]
    proxy_environment: Mapping[str, str]
    plan: str
    application_locks: Sequence[int] = ()  # descriptors that stay open until the application has ended
    join_by: float = math.inf  # the monotonic time by which the sidecar must serve


class Redirect(Protocol):
    """The rules that send the application's connections to the proxy."""

    problem: str
    is_awaited: bool  # the application's first calls would not be caught yet

    def process_groups(self) -> set[int]: ...

    def begin(self, events: Events) -> None: ...

    def look(self, application: Application) -> float:
        """Keeps the rules loaded, and returns the seconds until the next look. Raises EnvironmentProblem
        before the application's start."""


class Runner:
    def __init__(self, launch: Launch, log: Log, redirect: Redirect | None = None) -> None:
        self._launch = launch
        self._log = log
        self._redirect = redirect
        self._is_redirecting = False
        self._application = Application(launch.program, log, redirect.process_groups if redirect else set)
        self._events = Events()
        self._proxy = Proxy(launch.proxy_command, launch.proxy_environment, launch.plan, self._events, log)
        self._stop_signal = 0
        self._is_ending = False
        self._fed_at = -math.inf
        self._give_up_at = launch.join_by  # until the instance has joined

    def run(self) -> int:
        """Returns the application's exit code. After stop signal N, that is 0 for a service, and -N for an
        interrupted job. Raises EnvironmentProblem, Unavailable."""
        open_files.raise_limit()  # it holds a socket for each upstream and worker
        for number in _STOP_SIGNALS:
            self._events.on_signal(number, partial(self._on_stop_signal, number))
        for forwarded in FORWARDED:
            self._events.on_signal(forwarded, partial(self._forward_signal, forwarded))
        self._events.on_signal(signal.SIGCHLD, reap)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        try:
            code = self._run_application() if self._await_mesh() else None
            if self._stop_signal:
                code = self._shut_down()
        finally:
            self._is_ending = True
            self._stop_application()
            self._end_proxy()
        if code is not None:
            return code
        if not 0 < (code := self._proxy.exit_code or 0) < SIGNALLED:  # or else it has said why
            raise EnvironmentProblem("the sidecar failed to start")
        return code

    @property
    def _must_end(self) -> bool:
        return bool(self._stop_signal) or self._proxy.gives_up or self._proxy.exit_code is not None

    def _on_stop_signal(self, number: int) -> None:
        """A further signal skips the wait for the drain, or kills the application if it is stopping."""
        if self._stop_signal or self._is_ending:
            self._proxy.hurry()
            self._application.kill_if_stopping()
        else:
            self._stop_signal = number

    def _forward_signal(self, number: int) -> None:
        if number == signal.SIGHUP:
            self._proxy.signal(number)  # it reopens its access log
        if self._application.is_started:
            self._application.forward_signal(number)
        elif number == signal.SIGQUIT:
            self._on_stop_signal(number)

    # --- start ---

    def _await_mesh(self) -> bool:
        """Returns once the application's first call can succeed, or False if it must not start."""
        self._ask_before_start(Step.GREET)
        self._give_up_at = math.inf
        if (redirect := self._redirect) and not self._must_end:
            redirect.begin(self._events)
            self._is_redirecting = True
            self._wait(lambda: self._must_end or not redirect.is_awaited)
        ends = time.monotonic() + UPSTREAMS_S
        while missing := self._ask_before_start(Step.AWAIT_UPSTREAMS).get("waits_for"):
            if time.monotonic() > ends:
                self._log.warning("upstreams have no healthy instance; starting anyway", error=missing)
                break
            self._wait(lambda: self._must_end, POLL_S)
        self._ask_before_start(Step.ADMIT)
        return not self._must_end

    def _ask_before_start(self, step: Step) -> Message:
        """Asks until a proxy replies. Returns {} if the runner must end."""
        while not self._must_end:
            self._wait(lambda: self._must_end or self._proxy.is_connected)
            if reply := self._ask(step, gives_way=lambda: self._must_end):
                return reply
        return {}

    # --- while it runs ---

    def _run_application(self) -> int | None:
        """Returns the exit code once it has ended with all that it has left behind, or None for a stop."""
        application = self._application
        application.start(is_job=self._launch.is_job, locks=self._launch.application_locks)
        self._proxy.is_needed = True
        for number, handler in application.handlers.items():
            self._events.on_signal(number, handler)
        self._wait(lambda: self._must_end or application.exit_code is not None)
        if (code := application.exit_code) is None or self._must_end:
            return None
        self._log.info("application exited", exit_code=code)
        for pause_s in application.await_leftovers(is_job=self._launch.is_job):
            if self._wait(lambda: self._must_end, pause_s):
                return None
        left = ", ".join(application.leftover_names())
        reply = self._ask(Step.EXITED, exit_code=code)
        if left:
            self._report_leftovers(left, code, is_daemon=bool(reply.get("is_daemon")))
        self._stop_application()
        return -signal.SIGINT if application.is_interrupted and self._launch.is_job else code

    def _report_leftovers(self, names: str, code: int, *, is_daemon: bool) -> None:
        """Raises EnvironmentProblem if they are the service itself."""
        problem = f"{self._application.name} has exited and left {names} in the background"
        remedy = "; start a daemon with the option that keeps it in the foreground"
        if code == 0 and is_daemon:
            raise EnvironmentProblem(problem + remedy)
        if self._launch.is_job:
            remedy = "; let the job wait for it, or raise --stop-timeout"
        self._log.warning("stopping leftover processes", error=problem + ("" if code else remedy))

    # --- end ---

    def _shut_down(self) -> int:
        application = self._application
        number = self._stop_signal
        systemd.notify("STOPPING=1")
        if application.is_started:
            self._ask(Step.DRAIN, for_good=True)
        if not self._launch.is_job:
            return self._stop_application()
        if number == signal.SIGINT:
            application.use_sigint()
        code = self._stop_application()
        if code or (application.is_started and not application.is_cut_short):
            return code
        # After SIGQUIT, return a plain exit code, because dying by that signal would dump core.
        return SIGNALLED + number if number == signal.SIGQUIT else -number

    def _stop_application(self) -> int:
        return self._follow(self._application.stop()) if self._application.is_started else 0

    def _end_proxy(self) -> None:
        def has_news() -> bool:
            return proxy.is_connected or proxy.exit_code is not None

        proxy = self._proxy
        self._is_redirecting = False
        # No process can start, or the time is up.
        with contextlib.closing(proxy), contextlib.suppress(EnvironmentProblem, Unavailable):
            proxy.end()
            while self._wait(has_news, RETURN_S) and proxy.is_connected:
                self._wait(lambda: not proxy.is_connected)

    # --- waiting ---

    def _ask(self, step: Step, gives_way: Callable[[], bool] = bool, **fields: object) -> Message:
        """Returns the proxy's reply, or {} if it has gone meanwhile, or the wait `gives_way`."""
        proxy = self._proxy
        proxy.ask(step, **fields)
        self._wait(lambda: bool(proxy.reply_to(step)) or not proxy.is_connected or gives_way())
        return proxy.reply_to(step) or {}

    def _follow[T](self, pauses: Generator[float, None, T]) -> T:
        while True:
            try:
                self._wait(bool, next(pauses))
            except StopIteration as done:
                return done.value  # type: ignore[no-any-return]

    def _wait(self, condition: Callable[[], bool], timeout_s: float = math.inf) -> bool:
        """Handles events until `condition` holds, and returns whether it does."""
        ends = time.monotonic() + timeout_s
        while True:
            pause_s = self._look()
            if (is_met := condition()) or time.monotonic() >= ends:
                return is_met
            self._events.handle_next(min(pause_s, ends - time.monotonic()))

    def _look(self) -> float:
        """Does what is due, and returns the seconds until the next look."""
        if (left_s := self._give_up_at - time.monotonic()) <= 0:
            self._give_up_at = time.monotonic() + LATE_LEAVE_S
            raise Unavailable(NOT_JOINED)
        pause_s = min(self._proxy.look(), left_s)
        if self._redirect and self._is_redirecting:
            pause_s = min(pause_s, self._redirect.look(self._application))
            self._proxy.tell_each("redirect", {"redirect": self._redirect.problem})
        if interval_s := systemd.watchdog_s():
            if time.monotonic() >= self._fed_at + interval_s:
                self._fed_at = time.monotonic()
                systemd.notify("WATCHDOG=1")
            pause_s = min(pause_s, self._fed_at + interval_s - time.monotonic())
        return pause_s
