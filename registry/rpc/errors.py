"""What is refused on streams of agents.

WeftError
├── LeaseEnded   expected: the agent was silent for too long
├── AgentTooOld  expected: the agent is older than the previous release
└── Superseded   expected: the agent has opened a newer connection
"""

from weft.kernel.errors import Unavailable, UsageError


class LeaseEnded(Unavailable):
    """Expected. The agent was silent for longer than its lease. It may reconnect."""


class AgentTooOld(UsageError):
    """Expected. The agent gets no lease until it is upgraded. It stays a member."""


class Superseded(UsageError):
    """Expected. The same agent has opened a newer stream, which replaces this stream."""
