"""Errors of an agent's membership.

WeftError
├── JoinRefused       expected: a server says no to the join token (UsageError)
│   ├── NameRefused           an operator has removed the agent, or another one has its name
│   └── CertificateRefused    a server does not take the agent's certificate
├── UntrustedServer   expected: no root of the token vouches for who answers
├── ServersUnreachable expected: no server answers (Unavailable)
│   ├── CertificateTimeInvalid the server's certificate is not valid at this machine's time
│   ├── ServerSilent          no connection, or no response on it
│   ├── OldServer             a server is from before a restore or a recovery
│   ├── ServerBusy            a server answers with an error
│   └── ServerTooOld          a server cannot describe its cluster
└── MembershipDamaged expected: the file that holds the membership cannot be read (DataDirProblem)
"""

from weft.kernel.codes import Code, Coded
from weft.kernel.errors import DataDirProblem, Unavailable, UsageError, WeftError


class JoinRefused(UsageError):
    """Expected. The join token was used, has ended, or is for another node."""

    coded = Coded(Code.JOIN_TOKEN_NEEDED)


class NameRefused(JoinRefused):
    """Expected. The agent has lost its node name. It needs a new join token for that name."""


class CertificateRefused(JoinRefused):
    """Expected. The certificate has expired, or the servers have no record of it."""


class UntrustedServer(WeftError):
    """Expected. The server's certificate does not chain to a root that the join token pins."""

    coded = Coded(Code.JOIN_TOKEN_NEEDED)


class ServersUnreachable(Unavailable):
    """Expected. No server answers, or none has a leader; trying again is right."""


class CertificateTimeInvalid(ServersUnreachable):
    """Expected. By this machine's clock, the server's certificate has expired or is not valid yet.

    Servers renew their certificates, so the clock is the likely cause.
    """


class ServerSilent(ServersUnreachable):
    """Expected. The server accepts no connection or sends no response, so it may just be stopped."""


class ServerBusy(ServersUnreachable):
    """Expected. The server was reached and verified, but answered with an HTTP error status."""


class ServerTooOld(ServersUnreachable):
    """Expected. The server is so old that it cannot describe its cluster."""


class MembershipDamaged(DataDirProblem):
    """Expected. The membership file is unreadable, or belongs to another node."""


class OldServer(ServersUnreachable):
    """Expected. The server belongs to the old cluster, which a restore or a recovery has replaced."""
