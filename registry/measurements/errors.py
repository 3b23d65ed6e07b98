"""The error for invalid measurements."""

from weft.kernel.errors import UsageError


class InvalidMeasurement(UsageError):
    """Expected. A report holds values that no correct sidecar or server sends."""
