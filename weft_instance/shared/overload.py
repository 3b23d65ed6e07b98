"""Notices that a shared proxy has more work than its one core can do, and who brings most of it."""

import asyncio
import time
from collections.abc import Mapping
from contextvars import Context

from weft.kernel.aio import time_to_next_tick
from weft.kernel.tenant import TENANT, Tenant
from weft.kernel.troubles import TROUBLES, Fault, Part, Trouble

TICK_S = 1.0
TICKS = 5  # in one judgement
BUSY_SHARE = 0.8  # of a core
LATE_S = 0.02  # the usual delay of a timer, where the machine has no whole core to give
WORK_PER_S_MIN = 100.0  # with less, the cause lies elsewhere


async def watch(proxy: str, tenants: Mapping[Tenant, str]) -> None:
    """`tenants` has each one's key. The busiest reports the trouble, and so is named by `weft status`."""
    before: dict[Tenant, float] = {}
    while True:
        is_behind = await _is_behind()
        work = {tenant: tenant.count_work() for tenant in tenants} if is_behind else {}
        gains = {tenant: total - before[tenant] for tenant, total in work.items() if tenant in before}
        busiest = max(gains, key=gains.__getitem__, default=None)
        TROUBLES.set_for(watch, ())
        if busiest and len(set(tenants.values())) > 1 and gains[busiest] > WORK_PER_S_MIN * TICKS * TICK_S:
            Context().run(_blame, busiest, Trouble(Part.PROXY, Fault.BEHIND, f"{proxy}/{tenants[busiest]}"))
        before = work


def _blame(tenant: Tenant, trouble: Trouble) -> None:
    TENANT.set(tenant)
    TROUBLES.set_for(watch, [trouble])


async def _is_behind() -> bool:
    began, worked_s = time.monotonic(), time.thread_time()
    delays = []
    for _ in range(TICKS):
        due = time.monotonic() + (pause_s := time_to_next_tick(TICK_S))
        await asyncio.sleep(pause_s)
        delays.append(time.monotonic() - due)
    share = (time.thread_time() - worked_s) / (time.monotonic() - began)
    return share >= BUSY_SHARE or sorted(delays)[TICKS // 2] >= LATE_S
