"""What is asked of requests that arrive, as it comes, and what of it is named as bad."""

from typing import Any

import pytest
from google.protobuf.json_format import ParseDict

from sidecar.config.admission import Abort, Delay, Distribution, EscapedSlashes, UnderscoreAction
from sidecar.policy.compile import compile_snapshot
from tests.support.data_plane import resources as make
from tests.support.identity.tokens import jwks
from weft.pb.mesh.v1 import mesh_pb2 as pb

KEYS = {"name": "okta", "jwks": jwks("p256")}
ASKS = {"providers": [{"name": "okta", "claims": [{"path": ["a", "b"], "value": "c"}]}]}
FAULT = {"name": "f", "ppm": 10, "ends_unix_ms": 2000}


def _resources(proxy=None, intentions=None, **provider):
    found = make.all_resources()
    ParseDict(proxy or {}, found["proxy"].proxy)
    found["intentions"].intentions.CopyFrom(ParseDict(intentions or {}, pb.Intentions()))
    if provider:
        said = ParseDict({**KEYS, **provider}, pb.JwtProvider())
        found["jwt-provider/okta"] = pb.Resource(name="jwt-provider/okta", jwt_provider=said)
    return found


def _read(proxy, intentions, **provider):
    return compile_snapshot(_resources(proxy, intentions, **provider), 1).inbound.admission


def test_inbound_policy_fields_are_compiled() -> None:
    made = _read(
        {
            "rate_limits": [{"name": "r", "requests_per_second": 0.5}],
            "faults": [{**FAULT, "abort": {"grpc_status": 14},
                        "delay": {"distribution": "DISTRIBUTION_NORMAL", "mean_ms": 20, "deviation_ms": 5}}],
            "normalization": {"merge_slashes": True, "escaped_slashes": "ESCAPED_SLASHES_UNESCAPE",
                              "underscored_headers": "UNDERSCORED_HEADERS_DROP"},
        },
        {"jwt": ASKS},
        clock_skew_s=5,
    )  # fmt: skip
    (limit,), (fault,) = made.limits, made.faults
    assert (limit.per_second, limit.burst, limit.per_caller) == (0.5, 1.0, False)
    assert (fault.abort, fault.ends_s, fault.ppm) == (Abort(503, 14), 2.0, 10)
    assert fault.delay == Delay(Distribution.NORMAL, 0.0, 0.02, 0.005, 0.0, 60.0)
    assert (made.paths.merge_slashes, made.paths.disabled) == (True, False)
    assert (made.paths.escaped_slashes, made.paths.underscored) == (
        EscapedSlashes.UNESCAPE,
        UnderscoreAction.DROP,
    )
    assert (made.jwt[0].provider, made.jwt[0].claims[0].path) == ("okta", ("a", "b"))
    assert made.providers["okta"].clock_skew_s == 5.0


WRONG: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "is missing": ({}, {"jwt": {"providers": [{"name": "gone"}]}}),
    "must name a provider": (
        {},
        {"rules": [{"id": "r", "source": "*", "source_trust_domain": "dc1.weft", "jwt": {}}]},
    ),
    "1 to 16 parts, not 0": ({}, {"jwt": {"providers": [{"name": "okta", "claims": [{"value": "x"}]}]}}),
    "requests_per_second": ({"rate_limits": [{"name": "r"}]}, {}),
    "requests_per_second nan": ({"rate_limits": [{"name": "r", "requests_per_second": "NaN"}]}, {}),
    "requests_per_second inf": ({"rate_limits": [{"name": "r", "requests_per_second": "Infinity"}]}, {}),
    "must have a printable name": ({"rate_limits": [{"requests_per_second": 1}]}, {}),
    "an end time": ({"faults": [{"name": "f"}]}, {}),
    "not both": ({"faults": [{**FAULT, "reset": True, "abort": {"http_status": 503}}]}, {}),
    "http_status 99": ({"faults": [{**FAULT, "abort": {"http_status": 99}}]}, {}),
    "grpc_status 17": ({"faults": [{**FAULT, "abort": {"grpc_status": 17}}]}, {}),
    "grpc_status 0": ({"faults": [{**FAULT, "abort": {}}]}, {}),
    "fixed_ms 60001": ({"faults": [{**FAULT, "delay": {"fixed_ms": 60_001}}]}, {}),
    "above most_ms": ({"faults": [{**FAULT, "delay": {"least_ms": 2, "most_ms": 1}}]}, {}),
    "distribution 9 is unknown": ({"faults": [{**FAULT, "delay": {"distribution": 9}}]}, {}),
    "ppm 1000001": ({"faults": [{**FAULT, "ppm": 1_000_001}]}, {}),
    "normalization 9 is unknown": ({"normalization": {"escaped_slashes": 9}}, {}),
}


@pytest.mark.parametrize("why", WRONG)
def test_invalid_inbound_policy_is_reported(why: str) -> None:
    assert why in make.problems(_resources(*WRONG[why]))


PROVIDERS: dict[str, dict[str, Any]] = {
    "does not match provider 'other'": {"name": "other"},
    "has no keys": {"jwks": ""},
    "key set": {"jwks": "{}"},
    "clock_skew_s": {"clock_skew_s": 86_401},
    "is reserved": {"forward_header": "host"},
    "lower-case header name": {"locations": [{"header": {"name": "X-Token"}}]},
    "unknown kind of location": {"locations": [{}]},
    "location must have a name": {"locations": [{"cookie": ""}]},
    "value prefix": {"locations": [{"header": {"name": "x-t", "value_prefix": "a\r\n"}}]},
}


@pytest.mark.parametrize("why", PROVIDERS)
def test_invalid_jwt_provider_is_reported(why: str) -> None:
    assert why in make.problems(_resources(**PROVIDERS[why]))
