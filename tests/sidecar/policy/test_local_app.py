"""What a proxy takes and how it uses its application, as the registry says it."""

from typing import Any

import pytest

from sidecar.config.snapshot import AppPolicy
from sidecar.config.traffic import HealthCheck, ProbeKind
from sidecar.policy.compile import compile_snapshot
from tests.support.data_plane import resources as make
from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.proxy_rules.inbound import APP_CHECKS_MAX


def _resources(proxy):
    found = make.all_resources()
    found["proxy"].proxy.MergeFrom(proxy)
    return found


def _compiled(proxy):
    return compile_snapshot(_resources(proxy), 1)


def test_configured_app_settings_are_applied() -> None:
    proxy = pb.Proxy(
        max_inbound_connections=7,
        local_connect_timeout_ms=250,
        local_request_timeout_ms=1500,
        max_request_headers_kb=96,
        app_checks=[pb.HealthCheck(http_path="/health", interval_ms=2000), pb.HealthCheck(tcp=True)],
    )
    checks = (HealthCheck(ProbeKind.HTTP, "/health", 2.0), HealthCheck(ProbeKind.TCP))
    assert _compiled(proxy).inbound.app_policy == AppPolicy(0.25, 1.5, checks)
    assert (_compiled(proxy).inbound.connections_max, _compiled(proxy).header_list_max) == (7, 96 * 1024)


def test_unset_app_settings_use_defaults() -> None:
    snapshot = _compiled(pb.Proxy())
    assert snapshot.inbound.app_policy == AppPolicy(0.0, 0.0, ())
    assert (snapshot.inbound.connections_max, snapshot.header_list_max) == (0, 64 * 1024)


@pytest.mark.parametrize(
    ("said", "why"),
    [
        ({"local_connect_timeout_ms": 60_001}, "local_connect_timeout_ms 60001"),
        ({"max_inbound_connections": 1_000_001}, "max_inbound_connections"),
        ({"max_inbound_requests": 1_000_001}, "max_inbound_requests"),
        ({"ports": [pb.AppPort(name="a", port=1, max_inbound_requests=1_000_001)]}, "max_inbound_requests"),
        ({"max_request_headers_kb": 1025}, "max_request_headers_kb 1025"),
        ({"app_checks": [pb.HealthCheck()]}, "must be HTTP, gRPC or TCP"),
        ({"app_checks": [pb.HealthCheck(tcp=True)] * (APP_CHECKS_MAX + 1)}, "health checks: has 17"),
    ],
)
def test_invalid_app_settings_are_reported(said: dict[str, Any], why: str) -> None:
    assert why in make.problems(_resources(pb.Proxy(**said)))
