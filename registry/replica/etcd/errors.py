"""Errors of the log in etcd, under registry.errors.

RegistryError
├── NotReady
│   ├── EtcdUnreachable   expected: no endpoint answers
│   │   ├── EtcdOverloaded  expected: the member takes no more requests for now (RetryLater)
│   │   └── SignInNeeded    expected: the token is missing or outdated
│   ├── EtcdDenied        expected: credentials, rights or version (TryAnotherServer)
│   │   └── RightsMissing   expected: the user may not do this
│   ├── EtcdCorrupt       expected: etcd's members disagree on their data (RetryLater)
│   ├── AuthDisabled      expected: there is no need to sign in
│   ├── LeaseExpired      expected: take a new lease
│   ├── HistoryCompacted  expected: what was asked for is no longer there, list anew
│   └── Gap               expected: commands before a batch were missed, list anew
├── RequestTooLarge       expected: above etcd's own limit (InvalidCommand)
└── EtcdRolledBack        expected: etcd has lost what it had confirmed (DataDirProblem)
"""

from weft.kernel.errors import DataDirProblem

from ...errors import InvalidCommand, NotReady, RegistryError, RetryLater, TryAnotherServer


class EtcdUnreachable(NotReady):
    """Expected. No endpoint answers, or etcd has no leader. The request's outcome is unknown."""


class EtcdOverloaded(EtcdUnreachable, RetryLater):
    """Expected. The member is too far behind with applying its log. Another one may take the request."""


class SignInNeeded(EtcdUnreachable):
    """Expected. etcd wants a new token. The client handles this error itself."""


class EtcdDenied(TryAnotherServer):
    """Expected. etcd denies access, or is too old. The message gives the remedy."""


class RightsMissing(EtcdDenied):
    """Expected. The request names no user, or one whose roles do not allow it."""


class EtcdCorrupt(RetryLater):
    """Expected. etcd has raised its CORRUPT alarm, and refuses requests until an operator repairs it."""


class RequestTooLarge(InvalidCommand):
    """Expected. etcd runs with a lower limit on the size of a request than its default."""


class AuthDisabled(NotReady):
    """Expected. etcd's authentication is off. The client handles this error itself."""


class LeaseExpired(NotReady):
    """Expected. The request names a lease that has ended. The engine handles this error itself."""


class HistoryCompacted(NotReady):
    """Expected. The requested revision is compacted. The engine handles this error itself."""


class Gap(NotReady):
    """Expected. Earlier batches are missing. The engine handles this error itself."""


class EtcdRolledBack(RegistryError, DataDirProblem):
    """Expected. etcd was restored from a backup or replaced: this server's state is ahead of it."""
