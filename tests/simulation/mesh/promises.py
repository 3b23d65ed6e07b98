"""What Weft has promised about calls. It knows only what the operator did, and what he was told.

The invariant `calls`: an allowed call from a sound instance succeeds while its service has a sound instance.

An instance or an allow is *sound* from the moment at which the mesh was last found healed until a step
disturbs it. A fault of a server, an agent or a disk disturbs neither, and so excuses no call.
"""

import math
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from ..system.kernel import KERNEL
from .access import Access, Removal
from .application import Call, Instance

if TYPE_CHECKING:
    from .cluster import Cluster
    from .world import World

Edge = tuple["Cluster", str, str]  # the caller's cluster, its service, and the upstream


class Promises:
    def __init__(self, world: World) -> None:
        self._world = world
        self.is_allowed: dict[Edge, bool | None] = {}  # as acknowledged; None after a write without an answer
        self.last_calls: dict[tuple[Instance, str], Call] = {}
        self.calls: list[Call] = []  # all that have ended
        self.exceptions: list[Callable[[Call], bool]] = []  # which calls may fail until the mesh has healed
        self.judged = 0  # calls that had to succeed, or to be refused
        self._sound: dict[object, float] = {}  # since when
        self.access = Access(world)
        self._excused: dict[str, float] = {}  # by service, until when

    def on_healed(self) -> None:
        self._excused.clear()
        self.access.on_healed()
        self.exceptions.clear()
        for cluster in self._world.clusters:
            for instance in cluster.instances:
                self._sound[instance] = min(self._sound.get(instance, math.inf), KERNEL.now)
        for edge, is_allowed in self.is_allowed.items():
            if is_allowed:
                self._sound.setdefault(edge, KERNEL.now)
            elif is_allowed is not None:
                self.on_access_removed(edge)

    def on_deployed(self, instance: Instance) -> None:
        self._sound[instance] = math.inf

    def on_in_service(self, instance: Instance) -> None:
        """A new instance is sound once the operator has seen it pass, unless a step has disturbed it."""
        if instance in self._sound:
            self._sound[instance] = KERNEL.now

    def is_sound(self, subject: Instance | Edge, since: float) -> bool:
        return self._sound.get(subject, math.inf) < since

    def disturb(self, *subjects: Instance | Edge) -> None:
        """Nothing more is expected of these instances or edges until the mesh has healed."""
        for subject in subjects:
            self._sound.pop(subject, None)

    def strike(self, *instances: Instance, for_s: float = math.inf) -> None:
        """These fail without a warning, so calls to their services may fail, at most until the mesh heals."""
        self.disturb(*instances)
        self.excuse(*(it.service for it in instances), for_s=for_s)

    def excuse(self, *services: str, for_s: float = math.inf) -> None:
        for service in services:
            self._excused[service] = max(self._excused.get(service, 0.0), KERNEL.now + for_s)

    def before_access_changes(self, edge: Edge, *, may_allow: bool) -> None:
        self.is_allowed[edge] = None
        if may_allow:
            self.access.removals.pop(edge, None)
        else:
            self.disturb(edge)

    def on_access_removed(self, subject: Edge | Instance, unconfirmed: Collection[str] | None = ()) -> None:
        """A command has denied an edge or revoked an instance, and has named who may not know of it."""
        self.access.removals[subject] = Removal(KERNEL.now, unconfirmed)

    def on_call(self, call: Call) -> None:
        caller = call.caller
        edge = (caller.cluster, caller.service, call.service)
        self.last_calls[caller, call.service] = call
        self.calls.append(call)
        if call.status != 200:
            self._world.journal.detail(str(call))
        self.access.judge(call, edge, is_caller_sound=self.is_sound(caller, call.began))
        if edge in self.access.removals or caller in self.access.removals:
            self.judged += 1
        elif self._is_promised(call, edge) and not any(covers(call) for covers in self.exceptions):
            self.judged += 1
            self._world.check(call.status == 200, "calls", f"an allowed call failed: {call}")

    def _is_promised(self, call: Call, edge: Edge) -> bool:
        def is_sound(subject: object) -> bool:
            return self.is_sound(subject, call.began)

        serving = call.caller.cluster.instances_behind(call.service)
        is_excused = self._excused.get(call.service.partition("@")[0], 0.0) > call.began
        return is_sound(call.caller) and is_sound(edge) and any(map(is_sound, serving)) and not is_excused
