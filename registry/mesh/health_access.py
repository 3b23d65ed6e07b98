"""Lets a caller that may call any gRPC method of a service also call its gRPC health service.

A permission that targets the health methods overrides this. A client with `healthCheckConfig` makes no call
while its Watch is denied.
"""

import re
from collections.abc import Sequence

from weft.kernel.grpc_status import HEALTH_SERVICE
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.inbound import PERMISSIONS_MAX
from weft.proxy_rules.matches import covers

from ..config_entries.matching import HttpRules
from ..config_entries.service_intentions import Permission
from ..config_entries.shadows import as_http
from .matching import jwt_to_pb

METHODS = "Check", "Watch"
_EVERY_CALL = HttpRules(path_prefix="/", methods=("POST",))
_UNRELATED_PATH = "/a.B/C"
_is_grpc_path = re.compile(r"/(?:\w+\.)+[A-Z][a-z]\w*(?:/\w*)?").fullmatch


def add_health_permissions(rule: pb.Intentions.Rule, written: Sequence[Permission], *, is_grpc: bool) -> None:
    """Inserts permissions for the gRPC health methods into `rule`, which was compiled from `written`.

    `is_grpc` means that the port's declared protocol is gRPC. The new permissions come just before one that
    matches every call, or else last, so every other deny still applies. They require the same JWTs as the
    allowed methods, but no header, since a client's Watch passes through no interceptor.
    """
    takes_all = (
        at
        for at, permission in enumerate(written)
        if not permission.jwt and covers(as_http(permission), _EVERY_CALL)
    )
    end = next(takes_all, len(written))
    if end < len(written) and written[end].action == "allow":
        return
    tokens = dict.fromkeys(
        permission.jwt
        for at, permission in enumerate(written[:end])
        if _allows_grpc(permission, written[:at], is_grpc)
    )
    required_jwts = [None] if None in tokens else list(tokens)
    implied = [
        pb.Permission(
            allow=True,
            match=pb.HttpMatch(path_exact=path, methods=["POST"]),
            jwt=jwt_to_pb(jwt),
            is_implied=True,
        )
        for jwt in required_jwts
        for path in (f"/{HEALTH_SERVICE}/{method}" for method in METHODS)
        if not any(_singles_out(permission, path) for permission in written)
    ]
    for permission in reversed(implied[: PERMISSIONS_MAX - len(written)]):
        rule.permissions.insert(end, permission)


def _allows_grpc(permission: Permission, earlier: Sequence[Permission], is_grpc: bool) -> bool:
    http = as_http(permission)
    if permission.action != "allow" or (http.methods and "POST" not in http.methods):
        return False
    if not (is_grpc or permission.grpc or _is_grpc_path(http.path_exact or http.path_prefix)):
        return False
    return not any(
        other.action != "allow" and not other.jwt and covers(as_http(other), http) for other in earlier
    )


def _singles_out(permission: Permission, path: str) -> bool:
    return _takes_path(permission, path) and not _takes_path(permission, _UNRELATED_PATH)


def _takes_path(permission: Permission, path: str) -> bool:
    http = as_http(permission)
    return covers(http, HttpRules(path_exact=path, methods=("POST",), headers=http.headers, query=http.query))
