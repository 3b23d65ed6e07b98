"""A time in which the leader judges the calls to one service: a watched change, a canary or an experiment.

The invariant `harm` compares what the leader did with what the callers saw. Most of the manual's promises
hold only while the trial is *steady*: the same leader is in touch with all machines that take part.
"""

import math
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

from ..system.kernel import KERNEL, sleep
from .application import Call, Instance
from .cluster import EDGES, NotPossible
from .hosts import Host
from .world import World

SERVICES = sorted({called for _, called in EDGES})
SLOW_S = 0.3  # a healthy call takes a few milliseconds
PUSH_S = 2.0  # a change reaches the sidecars in this time
END_S = 240.0  # a trial ends in this time after the last fault


class Seen(NamedTuple):
    """What callers saw in some span of time."""

    calls: int
    failed: int
    slow: int

    def __str__(self) -> str:
        return f"{self.failed} of {self.calls} calls failed, and {self.slow} took long"

    @property
    def failed_share(self) -> float:
        return self.failed / max(1, self.calls)


class Trial:
    def __init__(self, world: World, draw: random.Random, service: str) -> None:
        self.world = world
        self.cluster = world.cluster
        self.draw = draw
        self.service = service
        self.began = KERNEL.now
        self.is_steady = not world.has_faults or all(
            world.contact.is_steady(party.host) for party in self.parties
        )
        self.switched = math.inf  # when it began to affect calls
        self.cleaned = math.inf
        self.harms_until = 0.0  # calls that begin before this may fail
        self.is_running = False
        self._leader = ""
        self._trials: list[Trial] = world.notes.setdefault(f"trials of {service}", [])
        self._trials.append(self)
        world.promises.exceptions.append(self._covers)
        world.before_restore.append(self.before_restore)

    def _covers(self, call: Call) -> bool:
        """Nothing is expected of calls from a peer, which learns of each step later."""
        return call.service.startswith(f"{self.service}@") or (
            call.service == self.service and self.may_fail(call)
        )

    def before_restore(self) -> None:
        """A restore may end this trial, or bring it back."""
        self.is_steady = False
        self.world.promises.excuse(self.service)

    def may_fail(self, call: Call) -> bool:
        return call.began < self.harms_until

    def conduct(self, procedure: Callable[[], None]) -> None:
        """Runs the operator's procedure under more calls. From the switch on, other steps run beside it."""

        def run() -> None:
            self.world.application.busy.append(self.service)
            with suppress(NotPossible):
                procedure()
            self.world.application.busy.remove(self.service)
            self.is_running = False

        def finish() -> None:
            self.world.require(lambda: not self.is_running, f"the trial of {self.service} ends", END_S)
            self.clean_up()
            self.cleaned = KERNEL.now

        self.is_running = True
        self.beside(run)
        self.beside(self._keep_probing)
        # It goes to the end of the chores, because the others may have to bring the servers back first.
        self.world.chores.append(lambda: self.world.chores.append(finish))
        self.world.wait_until(lambda: self.switched < math.inf or not self.is_running, 40)

    def beside(self, work: Callable[[], object]) -> None:
        self.world.spawn(self.world.director.machine, "operator", work)

    def clean_up(self) -> None:
        """What the operator does before the mesh must heal."""

    def read(self, path: str) -> Any:
        """Asks until a machine answers. Returns None if there is no such thing."""
        while True:
            with suppress(NotPossible):
                answer = self.cluster.ask(self.cluster.shell(self.draw), "GET", path, is_told=False)
                if answer.status in (200, 404):
                    return answer.body if answer.status == 200 else None
            sleep(1)

    def end_harm(self) -> None:
        """The operator was told that the cause of the failures is gone."""
        if self.is_steady:
            self.harms_until = min(self.harms_until, KERNEL.now + PUSH_S)

    # --- what the operator and the callers saw ---

    @property
    def parties(self) -> list[Instance]:
        """The instances of the service, and their callers."""
        return [it for it in self.cluster.instances if self.service in (it.service, *it.upstreams)]

    @property
    def witnesses(self) -> list[Instance]:
        """The instances of the service whose reports the leader needs."""
        return self.cluster.instances_of(self.service)

    def _keep_probing(self) -> None:
        while self.is_running and self.is_steady:
            if not (self.world.is_calm or self._is_in_touch()):
                self.is_steady = False
            sleep(0.5)
        self.world.journal.detail(f"the trial of {self.service} is {'over' if self.is_steady else 'upset'}")

    def _is_in_touch(self) -> bool:
        callers = [it for it in self.parties if it.service != self.service]
        hosts = dict.fromkeys(it.host for it in callers + self.witnesses)
        are_sound = all(self.world.promises.is_sound(it, KERNEL.now) for it in callers)
        return are_sound and all(map(self._has_same_leader, hosts))

    def _has_same_leader(self, host: Host) -> bool:
        if not host.boot or host.is_disk_hung or host.is_disk_read_only:
            return False
        began = KERNEL.now
        answer = self.cluster.ask(host, "GET", "/v1/status/leader", is_told=False)
        self._leader = self._leader or answer.body
        return answer.status == 200 and answer.body == self._leader != "" and KERNEL.now - began < SLOW_S

    def calls(self, since: float, until: float = math.inf) -> list[Call]:
        """The calls to the service that have ended in this span, except those that intentions refuse."""
        ours = (it for it in self.world.promises.calls if it.caller.cluster is self.cluster)
        ended = (it for it in ours if it.service == self.service and since <= it.ended < until)
        return [it for it in ended if it.status != 403]

    def seen(self, since: float, until: float = math.inf) -> Seen:
        calls = self.calls(since, until)
        slow = sum(it.ended - it.began > SLOW_S or it.problem == "timed out" for it in calls)
        return Seen(len(calls), sum(it.status != 200 for it in calls), slow)

    @property
    def was_well(self) -> bool:
        """Whether all calls were good in the minute before the switch, with which the leader compares."""
        before = self.seen(self.switched - 60, self.switched)
        return before.calls > 20 and before.failed + before.slow == 0

    @property
    def is_undisturbed(self) -> bool:
        """Whether nothing else has happened to the service or its callers. Faults elsewhere do not count."""
        edges = [(self.cluster, *edge) for edge in EDGES if edge[1] == self.service]
        are_sound = all(self.world.promises.is_sound(it, self.switched) for it in edges + self.parties)
        is_spared = self.world.is_calm or all(
            self.world.contact.is_steady(party.host, self.began) for party in self.parties
        )
        return self.is_steady and is_spared and are_sound and self.is_alone and self.was_well

    @property
    def is_alone(self) -> bool:
        """Whether no other trial of the service overlaps with this one."""
        return all(it is self or it.cleaned < self.began for it in self._trials)

    def check(self, holds: object, text: str) -> None:
        self.world.check(holds, "harm", text)
