"""The audit log's errors.

AuditError
├── AuditUnavailable   expected: lines cannot be written; writes are refused meanwhile
└── AuditFileUnusable  expected: the file cannot be opened (EnvironmentProblem)
"""

from weft.kernel.errors import EnvironmentProblem, WeftError


class AuditError(WeftError):
    """Root of the audit log's errors."""


class AuditUnavailable(AuditError):
    """Expected. The audit log cannot be written, and the settings forbid unaudited writes."""


class AuditFileUnusable(AuditError, EnvironmentProblem):
    """Expected. The audit log's file cannot be opened or read."""
