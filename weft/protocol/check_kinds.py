"""The kinds of health checks: what each one needs, what it dials, and how the API names it."""

from enum import Enum, auto
from typing import NamedTuple


class Target(Enum):
    """How a kind's target is written."""

    URL = auto()
    HOST_PORT = auto()
    HOST_PORT_PATH = auto()  # a slash and a name may follow the port
    NAME = auto()  # of something on the agent's own machine, so nothing is dialled


class CheckKind(NamedTuple):
    """A kind of check that the agent probes on an interval, and whose target is one text.

    `name` is the check's `Type`, and the attribute of a definition that holds the target. `key` is that field
    in the API.
    """

    name: str
    key: str
    target: Target

    def host_port(self, target: str) -> str:
        """Returns the part of a target that must be `host:port`, or "" if it has none."""
        if self.target is Target.HOST_PORT_PATH:
            return target.partition("/")[0]
        return target if self.target is Target.HOST_PORT else ""


PROBED = (
    CheckKind("http", "HTTP", Target.URL),
    CheckKind("tcp", "TCP", Target.HOST_PORT),
    CheckKind("udp", "UDP", Target.HOST_PORT),
    CheckKind("grpc", "GRPC", Target.HOST_PORT_PATH),
    CheckKind("h2ping", "H2PING", Target.HOST_PORT),
    CheckKind("os_service", "OSService", Target.NAME),
)
"""In Consul's order: of several addresses in one definition, it probes the first."""

DIALLED = tuple(kind for kind in PROBED if kind.target is not Target.NAME)

SCRIPT = "script"
ALIAS = "alias"
TTL = "ttl"
POLLED = (*(kind.name for kind in PROBED), SCRIPT)
"""The types of the checks that need an interval."""
