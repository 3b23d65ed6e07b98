"""Agents that an operator has removed. Their reusable join token must not bring them back."""

from dataclasses import dataclass

from ..columns import Layout
from ..draft import Draft
from ..table import Table
from .machines import MACHINES
from .secret_generations import SECRET_GENERATIONS

REMOVED_AGENTS_MAX = 20_000
"""The table's size limit, needed because autoscaling leaves many names behind. The oldest row goes first."""


@dataclass(frozen=True, slots=True)
class RemovedAgent:
    """Records that an operator removed the node's agent. Deleted when an agent joins under that name."""

    node: str
    removed_ms: int


REMOVED_AGENTS = Table(Layout("removed_agent", RemovedAgent, unshared=("node",)), place=62, key=("node",))
_BY_AGE = REMOVED_AGENTS.index("removed_ms", "node")


def record_removal(draft: Draft, node: str) -> None:
    if len(draft.state[REMOVED_AGENTS]) >= REMOVED_AGENTS_MAX:
        oldest = next(iter(draft.state[_BY_AGE].values()))
        draft.delete(REMOVED_AGENTS, oldest)
        if (oldest.node,) not in draft.state[MACHINES]:  # a server keeps its list
            draft.delete(SECRET_GENERATIONS, *draft.state[SECRET_GENERATIONS].prefix((oldest.node,)))
    draft.put(REMOVED_AGENTS, RemovedAgent(node, draft.now_ms))
