"""Decides when a server must catch up with the leader before it judges a token.

A server judges tokens by its own state. After a restart, that state is its last snapshot until a leader
confirms the rest of its log. It then lacks newer tokens, and still holds deleted ones.
"""

from collections.abc import Callable

from ..acl.caller import Caller, PermissionDenied
from ..catalog.state import State
from ..replica.port import Log
from .errors import TokenUnknown

Judge = Callable[[State], Caller]
"""Returns the caller of a request by this state. Raises TokenUnknown, PermissionDenied."""


class Admission:
    """Of one server. Make it before the server listens."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._stored_index = log.status().last_index

    async def admit(self, judge: Judge, *, writes: bool = False) -> Caller:
        """Reads go on without a leader, so stale reads work in an outage. Raises NotReady, and as `judge`."""
        state = self._log.view()
        is_replaying = state.index < self._stored_index
        if not (is_replaying and writes):
            try:
                return judge(state)
            except PermissionDenied:
                if not is_replaying:
                    raise
            except TokenUnknown:  # the leader may have created it a moment ago
                if not is_replaying and not self._log.status().leader:
                    raise
        await self._log.read_index()
        self._stored_index = 0  # a new leader may have dropped the end of the stored log
        return judge(self._log.view())
