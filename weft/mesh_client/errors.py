"""How a call to the registry fails."""

from ..kernel.errors import Unavailable, UsageError


class CredentialRejected(UsageError):
    """Expected. The credential was withdrawn, or its instance deregistered."""

    exit_code = 1


class CredentialSuspended(CredentialRejected):
    """Expected. The instance's certificates are revoked, but its agent may resume the credential."""


class RegistryUnreachable(Unavailable):
    """Expected. The registry did not answer. The proxy keeps its current configuration."""


class CallBroken(RegistryUnreachable):
    """Expected. A server was reached, but the call ended with INTERNAL. gRPC also reports a rejected
    credential this way, if the rejection arrives before our first message is sent."""
