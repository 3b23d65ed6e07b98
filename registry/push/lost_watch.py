"""Asks the servers which access rules the proxies on nodes with a silent agent have confirmed.

This loop runs on each server. It feeds `lost_instances.py`, and pushes the result to those proxies' callers.
"""

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress

from ..catalog.tables.checks import LOST_NODES, WATCH_CHECKS
from ..errors import NotReady
from ..observe.proxies import Proxies
from ..replica.port import Log
from .lost_instances import Doubt
from .pusher import Pusher

TICK_S = 1.0
ASK_S = 4.0  # long, so that a busy server does not make its sidecars look cut off
OVERDUE_TICKS = 3  # a dead machine stays for days, so an instance that is overdue is asked about less often
IDLE_S = 3600.0


async def watch_lost_instances(replica: Log, pusher: Pusher, proxies: Proxies) -> None:
    """Runs on each server until the log closes. It costs nothing while no node is lost."""
    lost = pusher.lost_instances
    pushed: Mapping[str, Doubt] = {}

    def push_changes() -> Mapping[str, Doubt]:
        doubts = lost.doubts(replica.view())
        pusher.push_to_callers({doubt.service for _, doubt in doubts.items() ^ pushed.items()})
        return doubts

    ticks = 0
    with suppress(NotReady):
        while True:
            ticks += 1
            pushed = push_changes()  # a deny does not wait for a silent server
            if not all(doubt.is_overdue for doubt in pushed.values()) or not ticks % OVERDUE_TICKS:
                state = replica.view()
                needed = {key: doubt.needed_index for key, doubt in pushed.items()}
                statuses, _ = await proxies.find_confirmations(needed, ASK_S)
                confirmed = {key: status.confirmed_index for key, status in statuses.items()}
                lost.record(state, confirmed, time.monotonic())
                pushed = push_changes()
            if not len((state := replica.view())[LOST_NODES]):
                lost.record(state, {}, time.monotonic())
                pushed = push_changes()
                await replica.wait((WATCH_CHECKS,), state.index, IDLE_S)
            await asyncio.sleep(TICK_S)
