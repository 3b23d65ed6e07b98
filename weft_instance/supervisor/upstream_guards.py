"""Has nftables admit only the application's users to the sidecar's upstream ports.

Where that fails, the sidecar checks the user itself.
"""

import asyncio
import contextlib
import os
import socket
import time
from itertools import batched

import structlog

from weft.host.connection_owner import is_guarded, mark_guarded
from weft.kernel.errors import EnvironmentProblem

from ..ports import holder
from ..ports.user_rule import Guarded, UserRule
from .own_sidecar import OwnSidecar

REFRESH_S = 5.0  # how soon a refusal is logged, or a flushed table returns

log = structlog.get_logger(__name__)


class UpstreamGuards:
    """Under Weft's unit with the key `unit_key`, it asks the holder. Otherwise it loads the rule."""

    def __init__(self, sidecar: OwnSidecar, users: frozenset[int], unit_key: str, name: str) -> None:
        self._sidecar = sidecar
        self._users = users
        self._unit_key = unit_key
        self._name = name
        self._rule: UserRule | None = None
        self._applied: list[socket.socket] = []
        self._due_at = 0.0
        self._problem = ""
        self._has_ended = False
        self._changing = asyncio.Lock()

    async def apply(self) -> None:
        """Returns once the sidecar's present listeners are guarded. Call it often."""
        async with self._changing:
            # Without users, only a listener of the last process may have a guard.
            listeners = [
                listener
                for listener in self._sidecar.upstream_listeners
                if listener.family != socket.AF_UNIX and (self._users or is_guarded(listener))
            ]
            if self._has_ended or (listeners == self._applied and time.monotonic() < self._due_at):
                return
            with contextlib.ExitStack() as stack:
                copies = [stack.enter_context(it.dup()) for it in listeners]  # the sidecar may close its own
                answers = await asyncio.to_thread(self._load, copies) if copies or self._rule else []
            self._applied = listeners
            self._due_at = time.monotonic() + REFRESH_S
        for port, uid in (refusal for answer in answers for refusal in answer.refusals):
            self._sidecar.report_other_user(uid, port)
        problem = max((answer.problem for answer in answers), default="")
        if problem and problem != self._problem:
            effect = "the sidecar checks each connection, and refuses one that has closed already"
            log.warning("failed to load the rule for the upstreams' users", error=problem, effect=effect)
        self._problem = problem

    async def end(self, *, is_for_good: bool) -> None:
        """Unless `is_for_good`, the listeners that wait for the next process stay guarded."""
        async with self._changing:
            self._has_ended = True
            if self._rule:
                with contextlib.suppress(EnvironmentProblem):
                    await asyncio.to_thread(self._rule.release, keeps_guards=not is_for_good)

    def _load(self, listeners: list[socket.socket]) -> list[Guarded]:
        try:
            if self._unit_key:
                batches = batched(listeners, holder.SOCKETS_MAX, strict=False)
                answers = [holder.admit_only(self._unit_key, self._users, batch) for batch in batches]
            else:
                self._rule = self._rule or UserRule(self._name)
                answers = [self._rule.admit_only(self._users, listeners)]
                self._rule.load()
        except EnvironmentProblem as error:
            answers = [Guarded(problem=str(error))]
        if not any(answer.problem for answer in answers):  # or else the lasting table guards what it did
            guarded = {inode for answer in answers for inode in answer.inodes}
            for listener in listeners:
                mark_guarded(listener, os.fstat(listener.fileno()).st_ino in guarded)
        return answers
