"""Clients that count up a key and watch it, each through its own machine's agent or server.

The invariant `writes`: an acknowledged write stays. A blocking query misses no change, and never goes back.
"""

import time
from base64 import b64decode, b64encode
from typing import TYPE_CHECKING

from ..system.kernel import KERNEL

if TYPE_CHECKING:
    from .cluster import Cluster

KEY = "/v1/kv/counter"
PAUSE_S = 2.0


class Counter:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self.acknowledged = 0
        self.seen: dict[object, int] = {}  # by the machine of each watcher
        self.is_paused = False
        self.history = 0  # changes whenever a restore may have lost writes
        self._may_go_back = False

    def before_going_back(self) -> None:
        """A restore is about to replace the state, which loses writes by design."""
        self.history += 1
        self._may_go_back = True
        self.acknowledged = 0

    def on_healed(self) -> None:
        self.history += self._may_go_back
        self._may_go_back = False

    def keep_writing(self) -> None:
        while True:
            time.sleep(KERNEL.draw.uniform(0, 2 * PAUSE_S))
            if not self.is_paused:
                self._count_up()

    def _count_up(self) -> None:
        history, least = self.history, self.acknowledged
        read = self._cluster.call("GET", f"{KEY}?consistent")
        if read.status not in (200, 404):
            return
        row = read.body[0] if read.status == 200 else {"Value": b64encode(b"0"), "ModifyIndex": 0}
        value = int(b64decode(row["Value"]))
        self.check(history, value >= least, f"a consistent read gave {value} after {least} was acknowledged")
        written = self._cluster.call("PUT", f"{KEY}?cas={row['ModifyIndex']}", b"%d" % (value + 1))
        if written.body is True and history == self.history:
            self.check(
                history, value + 1 != self.acknowledged, f"two writes of {value + 1} were acknowledged"
            )
            self.acknowledged = value + 1 if self._may_go_back else max(self.acknowledged, value + 1)

    def keep_watching(self) -> None:
        index, value, history = 0, 0, self.history
        host = KERNEL.process.machine
        while True:
            answer = self._cluster.call("GET", f"{KEY}?raw&index={index}&wait=5m", timeout_s=330)
            if answer.status != 200:
                index = answer.index
                time.sleep(1)
                continue
            before, value = value, int(answer.body)
            self.check(history, value >= before, f"a blocking query at {host} gave {value} after {before}")
            index, history = answer.index if answer.index >= index else 0, self.history
            self.seen[host] = value

    def check(self, history: int, holds: bool, text: str) -> None:
        """Judges by something that a client learned during this `history`."""
        self._world.check(holds or self._may_go_back or history != self.history, "writes", text)
