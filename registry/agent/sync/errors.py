"""Errors between an agent and its servers.

ClientAgentError       expected
├── ForeignServer      a server belongs to another cluster
├── NodeNameTaken      another machine that is alive has this node's name
└── ServerRefused      a server answered, and not with what was asked for
"""

from weft.kernel.errors import Unavailable, UsageError, WeftError


class ClientAgentError(WeftError):
    """Root of a client agent's errors."""


class ForeignServer(ClientAgentError, Unavailable):
    """Expected. The server has the same keys as our servers, but belongs to another cluster."""


class NodeNameTaken(ClientAgentError, UsageError):
    """Expected. A server, or another live machine, already has this node's name.

    Two agents with one name would keep deregistering each other's services.
    """


class ServerRefused(ClientAgentError, Unavailable):
    """Expected. A server refused a request. The message quotes its response."""

    def __init__(self, what: str, status: int, body: bytes) -> None:
        reason = body[:500].decode(errors="replace").strip() or "no reason given"
        super().__init__(f"{what}: {status} {reason}")
        self.status = status
