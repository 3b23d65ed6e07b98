"""Catches up with the leader for authentication. Stale state may lack new tokens, or hold deleted ones."""

import asyncio
from collections.abc import Callable

import structlog

from weft.kernel.errors import WeftError

from ..acl.caller import Caller, PermissionDenied
from ..catalog.state import State
from ..errors import NotReady, TryAnotherServer
from ..replica.port import Log
from .errors import TokenUnknown

log = structlog.get_logger(__name__)

CUT_OFF_S = 3.0
"""A server that cannot catch up with a leader for this long is cut off. An election takes up to 2 s."""

BEHIND_S = 5.0
"""The same for a server that still hears the leader. It gets longer, because it may be merely busy."""

BAD_DISK_LAG_S = 3.0
"""Each write waits several times for a slow disk. At this lag an agent prefers another server, but fails no
request."""

WATCH_EVERY_S = 1.0
RETRY_S = 0.25

Authenticate = Callable[[State], Caller]
"""Returns a request's caller according to this state. Raises TokenUnknown, PermissionDenied."""


class Admission:
    """Authenticates callers on a server whose state may lag behind the leader's, and tracks that lag.

    `monotonic` is a clock in seconds. `responsive_s` is a clock that stands still while the event loop is
    stalled.
    """

    def __init__(
        self, replica: Log, monotonic: Callable[[], float], responsive_s: Callable[[], float]
    ) -> None:
        self._log = replica
        self._monotonic = monotonic
        self._responsive_s = responsive_s
        self.is_behind = False  # this server hears from the leader, but does not keep up with it
        self._trying_since: float | None = None  # since when `watch_progress` has tried to catch up
        self._failed_at = float("-inf")
        self._cut_off = asyncio.Event()
        self._cut_off_until = float("-inf")

    async def admit(self, judge: Authenticate) -> Caller:
        """Returns the caller that `judge`, an authentication callback, finds in this server's state.

        If `judge` refuses, catches up with the leader and tries once more. A server that cannot catch up
        raises NotReady for an unknown token, because the token may be new.
        """
        try:
            return judge(self._log.view())
        except (TokenUnknown, PermissionDenied) as error:
            if not await self.catch_up() and isinstance(error, TokenUnknown):
                self.refuse_if_behind()
                raise NotReady("this server cannot look up the token") from None
        return judge(self._log.view())

    async def catch_up(self) -> bool:
        """Waits until the local state has caught up with the leader. Returns False if that fails.

        After a failure, it returns False at once until the server hears from a leader again, and keeps up.
        """
        if self.is_behind or self._log.status().last_contact_s > self._monotonic() - self._failed_at:
            return False
        if not (is_current := await self._try_to_catch_up()):
            self._failed_at = self._monotonic()
        return is_current

    async def _try_to_catch_up(self) -> bool:
        try:
            async with asyncio.timeout(CUT_OFF_S):
                await self._log.read_index()
        except WeftError, TimeoutError:
            return False
        self._failed_at = float("-inf")
        return True

    def connected_for_s(self) -> float:
        return max(0.0, self._monotonic() - self._cut_off_until)

    def lag_s(self) -> float:
        """Returns how long this server has not heard from a leader, or has not caught up with it.

        With a disk fault, it is at least BAD_DISK_LAG_S. Agents choose a server by this value.
        """
        status = self._log.status()
        return max(status.last_contact_s, self._trying_for_s(), BAD_DISK_LAG_S if status.trouble else 0.0)

    def _trying_for_s(self) -> float:
        return 0.0 if self._trying_since is None else self._responsive_s() - self._trying_since

    @property
    def why_cut_off(self) -> str:
        return (
            "this server has " + ("fallen behind" if self.is_behind else "lost contact with") + " the leader"
        )

    def refuse_if_behind(self) -> None:
        """Raises NotReady if this server does not keep up with the leader, and so may miss a revocation."""
        if self.is_behind:
            raise TryAnotherServer(f"{self.why_cut_off}; try another server")

    async def wait_until_cut_off(self) -> None:
        """Returns once this server has lost the leader, or fails to keep up with it.

        The clients of its streams should then try another server.
        """
        await self._cut_off.wait()

    async def watch_progress(self) -> None:
        """Catches up with the leader once a second, and marks this server as cut off while that fails.

        Hearing from the leader does not prove progress, because the disk may hang.
        """
        while True:
            await asyncio.sleep(WATCH_EVERY_S)
            self._trying_since = self._responsive_s()
            while not await self._try_to_catch_up():
                has_contact = self._log.status().last_contact_s <= WATCH_EVERY_S
                self._set_behind(has_contact and self._trying_for_s() >= BEHIND_S)
                if self.is_behind or (not has_contact and self._trying_for_s() >= CUT_OFF_S - RETRY_S):
                    self._failed_at = self._monotonic()
                    self._cut_off_until = self._failed_at + WATCH_EVERY_S
                    self._cut_off.set()
                    self._cut_off.clear()
                await asyncio.sleep(RETRY_S)
            self._trying_since = None
            self._set_behind(False)

    def _set_behind(self, is_behind: bool) -> None:
        if is_behind and not self.is_behind:
            log.error("this server has fallen behind the leader; sending its clients to other servers")
        self.is_behind = is_behind
