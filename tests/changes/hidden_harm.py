"""A new REST version whose harm is easy to miss: a rare path dies, or calls only time out or get slow.

In every scene, one path always fails and one is never found, in both versions.
"""

import asyncio
from functools import partial

from tests.changes.way_back import STEPS, TwoVersions
from tests.changes.working_mesh import running_site
from tests.support.protocols.listener import HOST

RATES = {"/orders/{}": 20, "/orders/{}/pay": 0.5, "/legacy": 0.3, "/favicon.ico": 0.3}
USUAL = {b"/legacy": b"500", b"/favicon.ico": b"404"}
NONE, DEAD_PATH, TIMEOUTS, SLOW = HARMS = "no harm", "a dead path", "time-outs", "slow calls"
SCENES = [(step, harm) for step in STEPS for harm in HARMS]
WITHIN_S = 60


class RestSite(TwoVersions):
    def __init__(self, client, stack, seed):
        super().__init__(client, stack, seed)
        self.clients, self.rates, self.harm = {it: partial(self._fetch, it) for it in RATES}, RATES, NONE

    async def _fetch(self, pattern):
        path = pattern.format(self._rng.getrandbits(40))
        async with self._http.get(f"http://{HOST}:{self.ports['orders']}{path}") as answer:
            await answer.read()
            return answer.status == int(USUAL.get(path.encode(), 200))

    async def _version(self, version, reader, writer):
        while (head := await reader.read(65536)).startswith(b"GET"):
            path, harm = head.split()[1], self.harm if version == "v2" else NONE
            if harm == TIMEOUTS and self._rng.random() < 0.3:
                await asyncio.sleep(1.5)
            if harm == SLOW:
                await asyncio.sleep(0.6)
            status = b"500" if harm == DEAD_PATH and path.endswith(b"/pay") else USUAL.get(path, b"200")
            writer.write(b"HTTP/1.1 %b X\r\ncontent-length: 2\r\n\r\nok" % status)


async def judged(seed):
    """Returns the scene, why the version was taken back, and the promise that this breaks, if any."""
    step, harm = SCENES[seed % len(SCENES)]
    async with running_site(seed, RestSite) as site:
        site.harm = harm
        ending = await site.switch(step)
        for _ in range(WITHIN_S):
            if end := await ending():
                break
            await site.run(1)
    is_stuck, reason = end or (False, "")
    broken = {
        "taken back without harm": harm == NONE and reason,
        "not taken back": harm != NONE and (is_stuck or not reason),
        "not named": harm == DEAD_PATH and "path /orders/*/pay" not in reason,
    }
    return f"{step}, {harm}", reason, ", ".join(it for it in broken if broken[it])
