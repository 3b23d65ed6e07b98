"""Each error of etcd's api/v3rpc/rpctypes that Weft's requests can meet, with the codes that it has had."""

import pytest

from registry.errors import DiskFull
from registry.replica.etcd import errors
from registry.replica.etcd.statuses import error_of

MEANINGS = [
    ("RESOURCE_EXHAUSTED", "etcdserver: mvcc: database space exceeded", DiskFull),
    ("DATA_LOSS", "etcdserver: corrupt cluster", errors.EtcdCorrupt),
    ("INVALID_ARGUMENT", "etcdserver: request is too large", errors.RequestTooLarge),
    ("RESOURCE_EXHAUSTED", "grpc: received message larger than max (9 vs. 8)", errors.RequestTooLarge),
    ("RESOURCE_EXHAUSTED", "etcdserver: too many requests", errors.EtcdOverloaded),
    ("UNKNOWN", "etcdserver: too many requests", errors.EtcdOverloaded),
    ("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted", errors.HistoryCompacted),
    ("OUT_OF_RANGE", "etcdserver: mvcc: required revision is a future revision", errors.EtcdRolledBack),
    ("NOT_FOUND", "etcdserver: requested lease not found", errors.LeaseExpired),
    ("FAILED_PRECONDITION", "etcdserver: authentication is not enabled", errors.AuthDisabled),
    ("UNAUTHENTICATED", "etcdserver: invalid auth token", errors.SignInNeeded),
    ("INVALID_ARGUMENT", "etcdserver: revision of auth store is old", errors.SignInNeeded),
    ("UNKNOWN", "auth: revision in header is old", errors.SignInNeeded),
    ("", "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token", errors.SignInNeeded),
    ("INVALID_ARGUMENT", "etcdserver: user name is empty", errors.RightsMissing),
    ("PERMISSION_DENIED", "etcdserver: permission denied", errors.RightsMissing),
    ("INVALID_ARGUMENT", "etcdserver: authentication failed, invalid user ID or password", errors.EtcdDenied),
    ("INVALID_ARGUMENT", "etcdserver: too many operations in txn request", errors.EtcdDenied),
    ("OUT_OF_RANGE", "etcdserver: too large lease TTL", errors.EtcdDenied),
    ("UNIMPLEMENTED", "unknown service etcdserverpb.KV", errors.EtcdDenied),
    ("FAILED_PRECONDITION", "etcdserver: rpc not supported for learner", errors.EtcdUnreachable),
    ("UNAVAILABLE", "etcdserver: rpc not supported for learner", errors.EtcdUnreachable),
    ("FAILED_PRECONDITION", "etcdserver: not capable", errors.EtcdUnreachable),
    ("FAILED_PRECONDITION", "etcdserver: not leader", errors.EtcdUnreachable),
    ("UNAVAILABLE", "etcdserver: no leader", errors.EtcdUnreachable),
    ("UNAVAILABLE", "etcdserver: leader changed", errors.EtcdUnreachable),
    ("UNAVAILABLE", "etcdserver: request timed out", errors.EtcdUnreachable),
    ("UNAVAILABLE", "etcdserver: server stopped", errors.EtcdUnreachable),
    ("CANCELLED", "etcdserver: request canceled", errors.EtcdUnreachable),
    ("DEADLINE_EXCEEDED", "", errors.EtcdUnreachable),
    ("UNAVAILABLE", "dial tcp: connect: permission denied", errors.EtcdUnreachable),
]


@pytest.mark.parametrize(("code", "text", "expected"), MEANINGS)
def test_status_gives_the_error_of_its_meaning(code: str, text: str, expected: type[Exception]) -> None:
    error = error_of(code, text, endpoint="etcd-1:2379", user="user 'weft'", prefix="weft")
    assert type(error) is expected
    assert ("readwrite" in str(error)) == (code == "PERMISSION_DENIED")
