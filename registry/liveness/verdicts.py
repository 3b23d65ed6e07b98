"""Decides on the leader whether one agent is alive, silent, dead or gone. Sans-IO.

heard    in the catalog                    verdict
yes      passing, and was never silent     none
yes      otherwise, or not there           ALIVE
no       not for long                      none
no       not critical yet                  SILENT
no       critical, for very long           GONE
no       not there, and cannot return      GONE

An ephemeral node whose agent is not heard also gets a verdict on its machine (`machines.py`):

machine  in the catalog                    verdict
gone     there                             GONE
dead     not marked dead yet               DEAD
running  marked dead                       SILENT
"""

from dataclasses import dataclass
from enum import Enum, auto

from .limits import AgentTimeouts
from .machines import MachineState


class Verdict(Enum):
    """The leader's decision about an agent's liveness, which it writes to the log."""

    ALIVE = auto()
    SILENT = auto()
    DEAD = auto()
    GONE = auto()


class CatalogStatus(Enum):
    ABSENT = auto()
    PASSING = auto()
    CRITICAL = auto()
    UNSAID = auto()  # the node exists, but has no liveness status


@dataclass(frozen=True, slots=True)
class AgentStatus:
    """The facts for the verdict on one agent. `unheard_s` is how long the leader has seen no lease, and is 0
    during a lease. `silent_s` is the time since the log marked the agent as silent, or None if unmarked."""

    unheard_s: float
    silent_s: float | None
    listed: CatalogStatus
    may_return: bool  # without a join token
    machine: MachineState = MachineState.UNKNOWN  # known only for an ephemeral node
    is_marked_dead: bool = False
    is_ephemeral: bool = False  # as the agent says with its lease
    is_marked_ephemeral: bool = False

    @property
    def has_lease(self) -> bool:
        return self.unheard_s == 0


def evaluate_agent(status: AgentStatus, timeouts: AgentTimeouts) -> Verdict | None:
    if status.has_lease:
        settled = status.silent_s is None and status.listed is CatalogStatus.PASSING
        return None if settled and status.is_ephemeral == status.is_marked_ephemeral else Verdict.ALIVE
    if status.unheard_s < timeouts.lost_after_s:
        return None
    if status.silent_s is None:
        return Verdict.GONE if status.machine is MachineState.GONE else Verdict.SILENT
    return _evaluate_silent_agent(status, status.silent_s, timeouts)


def _evaluate_silent_agent(status: AgentStatus, silent_s: float, timeouts: AgentTimeouts) -> Verdict | None:
    is_newly_dead = status.machine in (MachineState.DEAD, MachineState.GONE) and not status.is_marked_dead
    if status.listed is CatalogStatus.ABSENT:
        return None if status.may_return and not is_newly_dead else Verdict.GONE
    if status.listed is not CatalogStatus.CRITICAL:
        return Verdict.SILENT  # something else has registered the node meanwhile
    if silent_s >= timeouts.gone_after_s or status.machine is MachineState.GONE:
        return Verdict.GONE
    if status.machine is MachineState.RUNNING and status.is_marked_dead:
        return Verdict.SILENT
    return Verdict.DEAD if is_newly_dead else None
