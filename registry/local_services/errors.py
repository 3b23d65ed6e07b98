"""Errors of local registrations and checks.

AgentError              expected
├── InvalidDefinition   the body of a registration
├── UnknownService      no such service on this node
├── UnknownCheck        no such check on this node
├── NotTtl              a status was reported for a check that the agent runs itself
├── NoPortLeft          every automatic sidecar port is taken
├── ProbeCannotRun      this process lacks what a probe needs, such as a descriptor
└── ForbiddenAddress    a check points where checks must not go
"""

from weft.kernel.codes import Code, Coded
from weft.kernel.errors import UsageError, WeftError


class AgentError(WeftError):
    """Root of the agent's errors."""


class InvalidDefinition(AgentError, UsageError):
    """Expected. A definition is well-formed but invalid. The message names the field and the fix."""


class UnknownService(AgentError):
    """Expected. No service by that id on this node."""

    coded = Coded(Code.NOT_FOUND)


class UnknownCheck(AgentError):
    """Expected. No check by that id on this node."""

    coded = Coded(Code.NOT_FOUND)


class NotTtl(AgentError):
    """Expected. Only TTL checks take their status from a caller."""


class NoPortLeft(AgentError):
    """Expected. All ports for sidecars are taken on this node."""


class ProbeCannotRun(AgentError):
    """Expected. This process lacks descriptors, memory or the like, so it knows nothing of the service."""


class ForbiddenAddress(AgentError):
    """Expected. A check would connect to an address that checks must not reach."""
