"""The operator's DNS settings. Sans-IO."""

from dataclasses import dataclass, field
from typing import NamedTuple

from .answer import AnswerOptions


class Recursor(NamedTuple):
    host: str  # an IP address
    port: int


@dataclass(frozen=True, slots=True)
class DnsSettings:
    """The DNS listener's settings. Port 0 picks a free port. A DNS query carries no ACL token, so all queries
    use `token`, or the anonymous token if it is ""."""

    port: int
    choices: AnswerOptions = field(default_factory=AnswerOptions)
    recursors: tuple[Recursor, ...] = ()
    token: str = field(default="", repr=False)


NO_DNS = DnsSettings(0)
"""A server without a DNS listener uses these settings for the questions that agents forward."""
