"""Keeps the proxy process of `weft run` running, and holds its sockets and its notes while it restarts."""

import contextlib
import math
import os
import socket
import time
from collections.abc import Mapping, Sequence

from weft.host import systemd
from weft.host.unix_sockets import peer_pid
from weft.kernel.errors import EnvironmentProblem

from .channel import HEARTBEAT_S, Channel, Message
from .children import SIGNALLED, Child
from .events import Events
from .held_sockets import HOLD_S, REFUSING, HeldSockets
from .log import Log
from .steps import Step

STARTS_MAX = 3  # of a proxy that is killed before the application has started
STEADY_S = 5.0  # a proxy that ran this long restarts without a pause
RETRY_DELAY_S = 1.0  # that pause
FROZEN_S = 10.0  # a proxy that is silent for this long is killed
HURRIED_S = 2.0  # the same after a second signal
LOADING_S = 60.0  # the same until it serves


class Proxy:
    """`command` lacks only the channel's address. `exit_code` is set once no further process will start."""

    def __init__(
        self, command: Sequence[str], environment: Mapping[str, str], plan: str, events: Events, log: Log
    ) -> None:
        name = f"weft-runner-{os.urandom(8).hex()}"
        self._command = (*command, name)
        self._environment = environment
        self._events = events
        self._log = log
        self._notes = {"plan": plan}
        self._held = HeldSockets()
        self._refuse_at = math.inf
        self._process: Child | None = None
        self._channel: Channel | None = None
        self._has_served = False  # this process
        self._starts = 0
        self._start_at = self._started_at = self._looked_at = time.monotonic()
        self._silent_s = 0.0
        self._frozen_s = FROZEN_S
        self._must_leave = False  # the instance must leave the mesh, and one more process may start for that
        self._problem = ""  # the one that was logged last
        self._standing: dict[str, Message] = {}  # what each new process is told too
        self._replies: dict[str, Message] = {}
        self.is_needed = False  # the application has started, so any exit is followed by a new process
        self.gives_up = False  # the instance cannot go on, and the proxy says why
        self.exit_code: int | None = None
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        try:
            self._listener.bind(f"\0{name}")
            self._listener.listen()
        except OSError as error:
            raise EnvironmentProblem(f"`weft run` needs a Unix socket: {error.strerror}") from None
        self._listener.setblocking(False)
        events.watch(self._listener.fileno(), self._accept)

    @property
    def is_connected(self) -> bool:
        return self._channel is not None

    def ask(self, step: Step, **fields: object) -> None:
        """Sends a request, unless no proxy is connected."""
        self._replies.pop(step, None)
        self._send({"step": step, **fields})

    def reply_to(self, step: Step) -> Message | None:
        return self._replies.get(step)

    def tell_each(self, subject: str, message: Message) -> None:
        """Tells this proxy and each later one, until there is other news of the `subject`."""
        if self._standing.get(subject) != message:
            self._standing[subject] = message
            self._send(message)

    def hurry(self) -> None:
        self._frozen_s = HURRIED_S
        self.tell_each(Step.HURRY, {"step": Step.HURRY})

    def end(self) -> None:
        """Has the proxy leave the mesh. If none runs, or it exits without leaving, one more starts."""
        self.is_needed = False
        self._must_leave = self._process is not None
        self._starts = STARTS_MAX
        self._start_at = min(self._start_at, time.monotonic())
        self.tell_each(Step.END, {"step": Step.END})

    def signal(self, number: int) -> None:
        if self._process is not None and self._has_served:  # or else it may lack a handler
            self._process.signal(number)

    def close(self) -> None:
        if self._process is not None:
            self._process.kill()
        for address in list(self._held):
            self._held.release(address)

    def look(self) -> float:
        """Does what is due, and returns the seconds until the next look. Raises EnvironmentProblem."""
        now = time.monotonic()
        # A pause of the runner, or of the whole machine, is no silence of the proxy.
        self._silent_s += min(now - self._looked_at, 2 * HEARTBEAT_S)
        self._looked_at = now
        if self._process is not None:
            if self._silent_s > (self._frozen_s if self._has_served else LOADING_S):
                self._log.error("sidecar is frozen; killing it", silent_s=round(self._silent_s))
                self._process.kill()
            if self._process.exit_code is not None:
                self._on_exit(self._process.exit_code, now)
        if self._process is None and self.exit_code is None and now >= self._start_at:
            self._start(now)
        if self._channel is None and now >= self._refuse_at:
            self._refuse_at = math.inf
            if self._held:
                self._log.error(REFUSING, waited_s=HOLD_S)
            self._held.refuse()
        is_due_to_start = self._process is None and self.exit_code is None
        return min(1.5 * HEARTBEAT_S, self._start_at - now if is_due_to_start else math.inf)

    def _start(self, now: float) -> None:
        try:
            self._process = Child(self._command, self._environment)
        except EnvironmentProblem as error:
            if not self.is_needed:
                raise
            if str(error) != self._problem:
                self._log.error("sidecar failed to start; retrying", error=str(error))
            self._problem = str(error)
            self._start_at = now + RETRY_DELAY_S
        else:
            self._starts += 1
            self._started_at = now
            self._silent_s = 0.0
            self._problem = ""

    def _on_exit(self, code: int, now: float) -> None:
        self._on_readable()  # its last words
        self._hang_up()
        self._process = None
        is_struck = code == 0 or code > SIGNALLED  # it exits with 0 after a stop signal
        may_retry = self.is_needed or self._must_leave or (is_struck and self._starts < STARTS_MAX)
        self._must_leave = False
        if self.gives_up or not may_retry:
            self.exit_code = code
            return
        self._log.error("sidecar exited; restarting it", exit_code=code)
        systemd.notify("STATUS=out of service: its sidecar has exited")
        self._start_at = now + (RETRY_DELAY_S if now - self._started_at < STEADY_S else 0.0)

    # --- the channel ---

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            connection, _ = self._listener.accept()
            if self._channel or self._process is None or peer_pid(connection) != self._process.pid:
                connection.close()
                return
            self._channel = Channel(connection)
            self._silent_s = 0.0
            for address, sockets in self._held.items():
                self._send({"held": address}, sockets)
            self._send({"notes": self._notes, "hold_s": min(HOLD_S, self._refuse_at - time.monotonic())})
            for message in self._standing.values():
                self._send(message)

    def _send(self, message: Message, sockets: Sequence[socket.socket] = ()) -> None:
        if channel := self._channel:
            channel.send(message, sockets)
            self._events.watch(channel.socket.fileno(), self._on_readable, writes=channel.has_unsent)

    def _on_readable(self) -> None:
        if (channel := self._channel) is None:
            return
        channel.flush()
        self._events.watch(channel.socket.fileno(), self._on_readable, writes=channel.has_unsent)
        try:
            for message, sockets in channel.receive():
                self._silent_s = 0.0
                self._on_message(message, sockets)
        except EOFError:
            self._hang_up()

    def _on_message(self, message: Message, sockets: list[socket.socket]) -> None:
        match message:
            case {"answers": step}:
                self._replies[step] = message
            case {"held": address}:
                self._held.replace(address, sockets)
            case {"note": name, "text": text}:
                self._notes[name] = text
            case {"notify": lines}:
                systemd.notify(*lines)
            case {"serves": True}:
                self._has_served = True
            case {"has_left": True}:
                self._must_leave = False
            case {"gives_up": True}:
                self.gives_up = True

    def _hang_up(self) -> None:
        if channel := self._channel:
            self._events.forget(channel.socket.fileno())
            channel.socket.close()
            self._channel = None
        if self._has_served:  # proxies that never serve do not prolong the wait
            self._has_served = False
            self._refuse_at = time.monotonic() + HOLD_S
