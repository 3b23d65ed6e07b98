"""The names of gRPC statuses, and the statuses that count as a failure of the callee."""

STATUSES = (
    *("OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS"),
    *("PERMISSION_DENIED", "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE"),
    *("UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS", "UNAUTHENTICATED"),
)
"""Names by number (gRPC, "Status codes and their use")."""

FAILED = frozenset((2, 4, 12, 13, 14, 15))
"""The statuses that count as the callee's failure, as in OpenTelemetry's conventions for server spans:
UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, DATA_LOSS."""

HEALTH_SERVICE = "grpc.health.v1.Health"
