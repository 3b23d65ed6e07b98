"""How a call to the registry fails."""

from ..kernel.errors import Unavailable, UsageError


class CredentialRejected(UsageError):
    """Expected. The credential was withdrawn, or its instance deregistered."""

    exit_code = 1


class RegistryUnreachable(Unavailable):
    """Expected. The registry did not answer; what is served already stays served."""
