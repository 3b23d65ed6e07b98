"""Keeps Raft's membership current: the leader runs autopilot, and each server updates its own address.

A server that is about to stop also offers to give up its vote.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import structlog

from weft.kernel.errors import WeftError

from ..catalog.state import State
from ..catalog.tables.autopilot import AUTOPILOT
from ..raft.ready import Role
from . import limits
from .driver import Driver
from .leader_service import LeaderService
from .member_rules import Join, Stop, has_spare_voter
from .membership import Membership
from .transport import Transport

log = structlog.get_logger(__name__)


class Reconciler:
    def __init__(
        self,
        driver: Driver,
        leading: LeaderService,
        membership: Membership,
        transport: Transport,
        view: Callable[[], State],
    ) -> None:
        self._driver = driver
        self._leading = leading
        self._membership = membership
        self._transport = transport
        self._view = view

    async def run_autopilot(self) -> None:
        """Until cancelled, makes the changes that are due whenever this server leads."""
        pause_s = limits.RECONCILE_INTERVAL_S
        while True:
            await asyncio.sleep(pause_s)
            pause_s = limits.RECONCILE_INTERVAL_S
            if self._driver.node.role is Role.LEADER:
                try:
                    self._leading.run_autopilot()
                except WeftError:  # a roll call, another change or a transfer is under way
                    pause_s = limits.RETRY_S

    async def keep_address_current(self) -> None:
        """Until cancelled, keeps this server's address in the membership current. Raises Twin."""
        address = self._transport.address
        while True:
            await asyncio.sleep(limits.RECONCILE_INTERVAL_S)
            node = self._driver.node
            member = node.config.get(node.id)
            if member and member.address != address and node.leader:
                await self._transport.check_for_twin(member.address)
                log.info("updating this server's Raft address", address=address)
                try:
                    await self._membership.request(Join(node.id, address, is_returning=True))
                except WeftError as error:
                    log.warning("failed to update the Raft membership", error=str(error))

    async def give_up_vote(self, timeout_s: float) -> None:
        """Tells the leader that this server is about to stop."""
        with suppress(WeftError, TimeoutError):
            async with asyncio.timeout(timeout_s):
                if self._has_spare_voter():
                    await self._membership.request(Stop(self._driver.node.id))

    def _has_spare_voter(self) -> bool:
        """Whether this server votes in a cluster that would do as well with one voter fewer."""
        node = self._driver.node
        return node.id in node.config.voters and has_spare_voter(
            len(node.config.voters), self._view()[AUTOPILOT]
        )
