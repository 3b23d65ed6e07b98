"""Sessions, locks and transactions: docs/guides/locks.md. Their clients work beside the next steps.

Both belong to the invariant `writes`: a lock has one holder at a time, and a transaction is all or nothing.
"""

import base64
import random
import time
from collections.abc import Callable

from ...system.kernel import KERNEL
from ..steps import operation
from ..world import World

WORK_S = 30.0
LOCK = "/v1/kv/locks/job"
LOCK_DELAY_S = 15.0


def _start_clients(world: World, draw: random.Random, name: str, take_turn: Callable[[], None]) -> None:
    ends = KERNEL.now + WORK_S

    def work() -> None:
        while KERNEL.now < ends:
            take_turn()
            time.sleep(KERNEL.draw.uniform(0, 2))

    for _ in range(2):
        host = world.cluster.shell(draw)
        world.say(f"# for {WORK_S:g} s, a client on {host} {name}")
        world.spawn(host, "client", work)


class Lock:
    """A client that is told that it holds the lock may rely on that for the lock delay after it asked."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._holder = ""
        self._held_until = 0.0
        self._history = -1

    def take_turn(self) -> None:
        call, draw = self._world.cluster.call, KERNEL.draw
        options = {"TTL": draw.choice(("", "10s")), "Behavior": draw.choice(("release", "delete"))}
        created = call("PUT", "/v1/session/create", options)
        if created.status != 200:
            return
        session = created.body["ID"]
        for _ in range(draw.randint(1, 4)):
            self._acquire(session)
            time.sleep(draw.uniform(0, 3))
            call("PUT", f"/v1/session/renew/{session}")
        if options["TTL"] and draw.random() < 0.1:
            return  # the client dies
        if self._holder == session:
            self._held_until = 0.0
        call("PUT", f"{LOCK}?release={session}")
        call("PUT", f"/v1/session/destroy/{session}")

    def _acquire(self, session: str) -> None:
        counter = self._world.counters[self._world.cluster]
        history, until = counter.history, KERNEL.now + LOCK_DELAY_S
        is_granted = self._world.cluster.call("PUT", f"{LOCK}?acquire={session}").body is True
        if is_granted and KERNEL.now < until:
            left_s = self._held_until - KERNEL.now
            text = f"session {session} got the lock, on which {self._holder} may rely for {left_s:.1f} s more"
            counter.check(self._history, self._holder == session or left_s <= 0, text)
            self._holder, self._held_until, self._history = session, until, history


class Pair:
    """Two keys that transactions count up together."""

    KEYS = ("pair/left", "pair/right")

    def __init__(self, world: World) -> None:
        self._world = world
        self._acknowledged = 0
        self._history = -1

    def take_turn(self) -> None:
        call, counter = self._world.cluster.call, self._world.counters[self._world.cluster]
        history, least, history_of_least = counter.history, self._acknowledged, self._history
        read = call("PUT", "/v1/txn?consistent", [{"KV": {"Verb": "get-tree", "Key": "pair/"}}])
        if read.status != 200:
            return
        rows = [result["KV"] for result in read.body["Results"] or ()]
        left, right = [int(base64.b64decode(row["Value"])) for row in rows] or (0, 0)
        self._world.check(left == right, "writes", f"half of a transaction stays: {left} and {right}")
        counter.check(history_of_least, left >= least, f"a transaction read {left} after {least} was written")
        indexes = [row["ModifyIndex"] for row in rows] or [0, 0]
        is_doomed = KERNEL.draw.random() < 0.2
        indexes[1] = 1 if is_doomed else indexes[1]
        value = base64.b64encode(b"%d" % (left + 1)).decode()
        writes = [
            {"KV": {"Verb": "cas", "Key": key, "Value": value, "Index": index}}
            for key, index in zip(self.KEYS, indexes, strict=True)
        ]
        if call("PUT", "/v1/txn", writes).status == 200:
            self._world.check(not is_doomed, "writes", "a transaction passed with a wrong index")
            if history != self._history or left >= self._acknowledged:
                self._acknowledged, self._history = left + 1, history


@operation(weight=0.5)
def lock(world: World, draw: random.Random) -> None:
    _start_clients(world, draw, "contends for a lock", world.notes.setdefault("lock", Lock(world)).take_turn)


@operation(weight=0.5)
def transact(world: World, draw: random.Random) -> None:
    _start_clients(world, draw, "writes transactions", world.notes.setdefault("pair", Pair(world)).take_turn)
