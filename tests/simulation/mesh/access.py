"""The invariant `access`: where a call must not arrive. It knows only what the operator was told.

- A call reaches only an application of the service that it names.
- After a deny or a revocation, a call passes only at a proxy that the command has named as unconfirmed.
- A caller that reaches the servers does not even use those, if it is denied and their node is lost.
- Nor does it use an instance that was reported as drained, or in maintenance.
"""

import math
import re
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, NamedTuple

from ..system.kernel import KERNEL, Process
from .application import Call, Instance

if TYPE_CHECKING:
    from .promises import Edge
    from .world import World

PUSH_S = 2.0  # for a change to reach a caller
LOST_S = 6.0 + PUSH_S  # a silent node turns critical after about 4 s

NOT_CONFIRMED = 6  # the exit code


class Removal(NamedTuple):
    at: float
    unconfirmed: Collection[str] | None  # the ids of the named instances; None if the command could not tell


def is_stored(command: Process) -> bool:
    """Whether the command has made its change, confirmed or not."""
    return command.exit_code in (0, NOT_CONFIRMED)


def unconfirmed_by(command: Process) -> list[str] | None:
    """The instances whose proxies a command has named. None if it has warned of anything else."""
    if not command.exit_code:
        return []
    warnings = [line for line in command.errors.splitlines() if line.startswith("warning")]
    warnings = [line for line in warnings if "not confirmed by agent" not in line]  # it carries no call
    named = [re.match(r"warning: not confirmed by proxy \S+/(\S+):", line) for line in warnings]
    return [it[1] for it in named] if all(named) else None


class Access:
    def __init__(self, world: World) -> None:
        self._world = world
        self.removals: dict[Edge | Instance, Removal] = {}
        self.outcasts: list[Instance] = []  # compromised, replaced or given up, so they need enforce nothing
        # Since when an instance is out of use, and whether it still must be.
        self._out_of_use: dict[Instance, tuple[float, Callable[[], bool]]] = {}

    def on_healed(self) -> None:
        self.outcasts = [it for it in self.outcasts if it not in it.cluster.instances]

    def on_taken_out(self, instance: Instance, lasts: Callable[[], bool] = lambda: True) -> None:
        self._out_of_use[instance] = KERNEL.now, lasts

    def before_putting_back(self, instance: Instance) -> None:
        self._out_of_use.pop(instance, None)

    def judge(self, call: Call, edge: Edge, *, is_caller_sound: bool) -> None:
        if call.reached and (breach := self._breach(call, edge, is_caller_sound)):
            self._world.check(False, "access", f"{breach}: {call}")

    def _breach(self, call: Call, edge: Edge, is_caller_sound: bool) -> str:
        caller, reached, contact = call.caller, call.reached, self._world.contact
        if reached.service != call.service.partition("@")[0]:
            return "a call reached another service"
        if self._must_refuse(reached, edge, call):
            return "a call passed after its access was removed"
        if reached.cluster is not caller.cluster:
            return ""
        if self._must_refuse(reached, caller, call) or self._must_refuse(caller, reached, call):
            return "a call passed after its instance was revoked"
        denied_at = self.removals[edge].at if edge in self.removals else math.inf
        out_at, lasts = self._out_of_use.get(reached, (math.inf, bool))
        breach = ""
        if denied_at + PUSH_S < call.began and contact.cut_off_s(reached.host) > LOST_S:
            breach = "a denied caller still uses an instance whose node is lost"
        elif out_at + PUSH_S < call.began and lasts():
            breach = "a call reached an instance that is out of use"
        return breach if breach and is_caller_sound and contact.is_steady(caller.host) else ""

    def _must_refuse(self, enforcer: Instance, subject: Edge | Instance, call: Call) -> bool:
        at, unconfirmed = self.removals.get(subject, (math.inf, None))
        has_confirmed = unconfirmed is not None and enforcer.id not in unconfirmed
        return at < call.began and has_confirmed and enforcer not in self.outcasts
