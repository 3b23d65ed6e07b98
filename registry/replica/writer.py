"""Proposes commands. This is the only place that stamps them with a time and a random request id."""

from collections.abc import Callable

from weft.kernel.clock import Clock
from weft.pb.catalog.v1.change_pb2 import Author
from weft.pb.catalog.v1.command_pb2 import Command
from weft.protocol.automatic_steps import LEADER

from ..catalog.command import REQUEST_ID_BYTES, Builder, Stamp
from ..catalog.cross_table.history import add_author, is_entry_command
from ..catalog.settling import log_time_after
from ..catalog.state import State
from ..catalog.tables.log_time import LOG_TIME, LogTime
from ..catalog.tables.makers import add_maker, made_by
from .attempts import ATTEMPT
from .audit_context import AUDIT_TRAIL, AuditTrail
from .port import Log, Result

Entropy = Callable[[int], bytes]  # returns that many random bytes, like os.urandom


class Writer:
    """Writes to the log. Errors are those of `Log.propose`."""

    def __init__(self, log: Log, clock: Clock, entropy: Entropy) -> None:
        self._log = log
        self._clock = clock
        self._entropy = entropy
        self._log_time: LogTime | None = None
        self._log_time_seen_s = 0.0

    async def propose(self, build: Builder) -> Result:
        return await self.propose_stamped(self.build_command(build))

    async def propose_stamped(self, command: Command) -> Result:
        """Proposes the command, under the conditions of the current attempt."""
        trail = AUDIT_TRAIL.get()
        if trail:
            trail.record_command(command)
        attempt = ATTEMPT.get()
        if attempt and attempt.conditions:
            command.conditions.extend(attempt.conditions)
        result = await self._log.propose(command)
        if attempt and attempt.state:
            attempt.state = self._log.view()
            attempt.conditions.clear()
        if trail:
            trail.index = result.index
        return result

    def build_command(self, build: Builder) -> Command:
        """Builds a command with a fresh stamp, and adds who requested it where that is recorded.

        A change of config entries gets its author, for the history. A new session, secret or peering gets the
        token that creates it.
        """
        command = build(self._stamp())
        if is_entry_command(command):
            trail = AUDIT_TRAIL.get() or AuditTrail(actor=LEADER)
            author = Author(accessor_id=trail.accessor_id, actor=trail.actor, note=trail.note)
            add_author(command, author)
        elif made_by(command) and (caller := AUDIT_TRAIL.get()) and caller.accessor_id:
            add_maker(self._log.view(), command, caller.accessor_id)
        return command

    def _stamp(self) -> Stamp:
        return Stamp(self.now_ms(), self._entropy(REQUEST_ID_BYTES))

    def now_ms(self) -> int:
        return int(self._clock.wall() * 1000)

    def elapsed_ms(self) -> int:
        """Returns the monotonic time since this server first saw the last SettleTime command's result.

        Returns 0 if no such command has been applied.
        """
        row = self._log.view()[LOG_TIME]
        now_s = self._clock.monotonic()
        if row != self._log_time:
            self._log_time = row
            self._log_time_seen_s = now_s
        return int((now_s - self._log_time_seen_s) * 1000) if row else 0

    def settled_time_ms(self) -> int:
        """Returns a safe lower bound on the current time. It lags `now_ms` after a clock jump or outage."""
        return log_time_after(self._log.view(), self.elapsed_ms(), self.now_ms()).certificates.time_ms

    def view(self) -> State:
        return self._log.view()
