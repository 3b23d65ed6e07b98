"""Config entries: what each kind takes and refuses, and that nothing that is taken is lost or changed."""

import dataclasses
from functools import cache
from typing import Any

import orjson
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from registry.config_entries.entry import Entry
from registry.config_entries.errors import InvalidEntry, UnreadableEntry
from registry.config_entries.kinds import (
    ENTRY_BYTES_MAX,
    KINDS,
    NOT_YET,
    decode_entry,
    encode_entry,
    entry_from_json,
    parse,
)
from registry.config_entries.schema import Spec, fields_of, to_document
from registry.config_entries.service_defaults import UpstreamConfig


def _entry(kind: str, **fields: Any) -> Entry:
    return entry_from_json({"Kind": kind, "Name": KINDS[kind].ONLY_NAME or "web", **fields})


HEADER = [{"Name": "x", "Exact": "1"}]
DELAY = {"Fixed": "1s"}
CANARY = {"ServiceSubset": "v2", "Steps": [1, 100], "Interval": "1m"}
END = "2026-03-01T10:00:00Z"
PROVIDER = {"Local": {"JWKS": "eyJrZXlzIjpbeyJrdHkiOiJFQyJ9XX0="}}
GOOD: list[tuple[str, dict[str, Any]]] = [
    ("service-defaults", {"Protocol": "grpc", "MaxInboundConnections": 10, "MutualTLSMode": "strict"}),
    ("ingress-gateway", {"Listeners": [{"Port": 80, "Services": [{"Name": "db", "MaxConnections": 9}]}]}),
    ("api-gateway", {"Listeners": [{"Name": "a", "Port": 80, "Protocol": "http", "Hostname": "*.test"}]}),
    ("http-route", {"Rules": [{"Matches": [{"Method": "GET"}], "Services": [{"Name": "a", "Weight": 2}]}]}),
    ("tcp-route", {"Parents": [{"Name": "edge"}], "Services": [{"Name": "db", "Peer": "west"}]}),
    ("inline-certificate", {"Certificate": "chain", "PrivateKey": "sealed"}),
    ("acme-certificate", {"Hostnames": ["a.test"], "Directory": "https://ca.test", "AcceptTerms": True}),
    ("default-intention", {"Action": "audit"}),
    (
        "service-defaults",
        {"RateLimits": {"InstanceLevel": {"RequestsPerSecond": 1.5, "RequestsMaxBurst": 3}}},
    ),
    ("service-defaults", {"UpstreamConfig": {"Overrides": [{"Name": "a", "Limits": {"MaxConnections": 1}}]}}),
    ("service-defaults", {"HealthChecks": [{"Interval": "1s", "GRPC": {}}, {"TCP": True}]}),
    (
        "proxy-defaults",
        {"Config": {"protocol": "http", "envoy_tracing_json": "{}"}, "AccessLogs": {"Enabled": True}},
    ),
    ("proxy-defaults", {"Tracing": {"SamplePercent": 0.1, "OTLPEndpoint": "http://c:4318"}}),
    (
        "service-router",
        {"Routes": [{"Match": {"HTTP": {"PathRegex": "/a.*", "Methods": ["GET"], "Header": HEADER}}}]},
    ),
    ("service-router", {"Routes": [{"Match": {"GRPC": {"Service": "shop.Orders", "Method": "Get"}}}]}),
    (
        "service-router",
        {"Routes": [{"Destination": {"NumRetries": 3, "RetryOn": ["unavailable"], "PerTryTimeout": "1s"}}]},
    ),
    (
        "service-splitter",
        {"Splits": [{"Weight": 99.99}, {"Weight": 0.01, "Service": "b"}], "Sticky": [{"SourceIP": True}]},
    ),
    (
        "service-resolver",
        {"Subsets": {"v1": {"Filter": "Service.Meta.v == 1"}}, "Failover": {"v1": {"Service": "b"}}},
    ),
    ("service-resolver", {"Redirect": {"Service": "b", "ServiceSubset": "v2", "Datacenter": "dc2"}}),
    (
        "service-resolver",
        {"LoadBalancer": {"Policy": "ring_hash", "HashPolicies": [{"Field": "header", "FieldValue": "x"}]}},
    ),
    ("service-intentions", {"Sources": [{"Name": "*", "Action": "deny", "Type": "consul"}]}),
    (
        "service-intentions",
        {"Sources": [{"Name": "a", "Permissions": [{"Action": "allow", "GRPC": {"Method": "Get"}}]}]},
    ),
    (
        "mesh",
        {"HTTP": {"Incoming": {"RequestNormalization": {"MergeSlashes": True}}}, "TLS": {"Incoming": {}}},
    ),
    ("jwt-provider", {"Issuer": "i", "JSONWebKeySet": PROVIDER, "Locations": [{"Cookie": {"Name": "t"}}]}),
    ("sameness-group", {"Members": [{"Peer": "west"}, {"Partition": "default"}], "Services": ["orders"]}),
    ("exported-services", {"Services": [{"Name": "*", "Consumers": [{"Peer": "dc2"}]}]}),
    ("service-faults", {"Faults": [{"Name": "slow", "Percent": 5, "Delay": DELAY, "EndsAt": END}]}),
    (
        "service-canary",
        {
            "ServiceSubset": "v2",
            "Steps": [0.5, 25, 100],
            "Interval": "1m0s",
            "MaxErrorPercent": 0.1,
            "MaxP99": "300ms",
            "Status": {"Phase": "running", "Step": 1, "Before": {"Kind": "x"}, "SplitterIndex": 2**40},
        },
    ),
    ("service-rate-limits", {"Limits": [{"Name": "l", "RequestsPerSecond": 5, "PerCaller": True}]}),
    (
        "egress",
        {
            "BindPort": 9000,
            "Rules": [{"Name": "r", "Hosts": ["*.example.com", "10.0.0.0/8"], "Ports": [443]}],
        },
    ),
    ("terminating-gateway", {"Services": [{"Name": "pay", "CAFile": "/ca.pem", "SNI": "pay.example"}]}),
]


@pytest.mark.parametrize(("kind", "fields"), GOOD)
def test_valid_entries_round_trip(kind: str, fields: dict[str, Any]) -> None:
    entry = _entry(kind, **fields)
    shown = to_document(entry)
    assert {key: shown[key] for key in fields} == fields
    assert decode_entry(encode_entry(entry)) == entry


def test_valid_examples_cover_every_kind() -> None:
    assert {kind for kind, _ in GOOD} == set(KINDS)


BAD: list[tuple[str, dict[str, Any], str]] = [
    ("service-defaults", {"Mode": "transparent"}, "Mode: is not supported"),
    ("service-defaults", {"EnvoyExtensions": [{"Name": "x"}]}, "EnvoyExtensions: is not supported"),
    ("proxy-defaults", {"MutualTLSMode": "permissive"}, "MutualTLSMode: 'permissive' must be one of strict"),
    ("service-defaults", {"Namespace": "other"}, "Namespace: is not supported"),
    (
        "service-defaults",
        {"UpstreamConfig": {"Overrides": [{}]}},
        "UpstreamConfig.Overrides[0].Name: is missing",
    ),
    ("service-defaults", {"Protocol": "http", "protocol": "tcp"}, "Protocol: is written twice"),
    ("proxy-defaults", {"Config": {"protocol": "udp"}}, "Config.protocol: 'udp' must be one of"),
    ("proxy-defaults", {"AccessLogs": {"Type": "file"}}, "AccessLogs.Path: set it with Type file"),
    (
        "proxy-defaults",
        {"Tracing": {"OTLPEndpoint": "c:4318"}},
        "Tracing.OTLPEndpoint: 'c:4318' is not a valid URL",
    ),
    ("proxy-defaults", {"Tracing": {"OTLPEndpoint": "grpc://c:70000"}}, "invalid host or port"),
    ("proxy-defaults", {"Tracing": {"OTLPEndpoint": "http://[::1:4318"}}, "invalid host or port"),
    (
        "service-router",
        {"Routes": [{"Match": {"HTTP": {"PathExact": "x"}}}]},
        "Routes[0].Match.HTTP.PathExact: 'x'",
    ),
    (
        "service-router",
        {"Routes": [{"Match": {"HTTP": {"PathRegex": "("}}}]},
        "Routes[0].Match.HTTP.PathRegex: '('",
    ),
    (
        "service-router",
        {"Routes": [{"Match": {"HTTP": {"Header": [{"Name": ":path", "Present": True}]}}}]},
        "pseudo",
    ),
    ("service-router", {"Routes": [{"Match": {"HTTP": {"Methods": ["get"]}}}]}, "in upper case"),
    ("service-router", {"Routes": [{"Destination": {"PrefixRewrite": "/"}}]}, "needs Match.HTTP.PathPrefix"),
    (
        "service-router",
        {"Routes": [{"Destination": {"NumRetries": 21}}]},
        "Destination.NumRetries: must be from 0 to 20",
    ),
    (
        "service-router",
        {"Routes": [{"Destination": {"RequestTimeout": "1y"}}]},
        "must be a duration such as 30s",
    ),
    (
        "service-router",
        {"Routes": [{"Destination": {"RequestHeaders": {"Set": {"X-Forwarded-Client-Cert": "x"}}}}]},
        "cannot be edited",
    ),
    (
        "service-router",
        {"Routes": [{"Destination": {"RequestHeaders": {"Set": {"x": "a\nb"}}}}]},
        "control character",
    ),
    ("service-canary", {**CANARY, "ServiceSubset": ""}, "ServiceSubset: is missing"),
    ("service-canary", {**CANARY, "StableSubset": "v2"}, "StableSubset: must not equal ServiceSubset"),
    ("service-canary", {**CANARY, "Steps": []}, "Steps: is missing"),
    ("service-canary", {**CANARY, "Steps": [5, 5]}, "Steps: must rise"),
    ("service-canary", {**CANARY, "Steps": [0, 5]}, "Steps: must rise, and each must be above 0"),
    ("service-canary", {**CANARY, "Steps": [1, 101]}, "Steps[1]: must be from 0 to 100"),
    ("service-canary", {**CANARY, "Steps": [0.001]}, "Steps: must be multiples of 0.01"),
    ("service-canary", {**CANARY, "Interval": "900ms"}, "Interval: must be at least 1s"),
    ("service-canary", {**CANARY, "MaxP99": "11s"}, "MaxP99: must be from 0s to 10s"),
    ("service-canary", {**CANARY, "MinRequests": 0}, "MinRequests: must be from 1"),
    ("service-splitter", {"Splits": [{"Weight": 50}, {"Weight": 49.99}]}, "must be 100, not 99.99"),
    (
        "service-splitter",
        {"Splits": [{"Weight": 99.995}, {"Weight": 0.005}]},
        "Splits[0].Weight: must be a multiple",
    ),
    ("service-splitter", {"Splits": [{"Weight": 50}, {"Weight": 50}]}, "Splits[1]: names the same"),
    (
        "service-resolver",
        {"Subsets": {"v1": {"Filter": "Service.Mta.v == 1"}}},
        'Subsets["v1"].Filter: Selector',
    ),
    ("service-resolver", {"DefaultSubset": "v1"}, "DefaultSubset: 'v1' is not defined in Subsets"),
    ("service-resolver", {"Failover": {"v1": {"Service": "b"}}}, 'Failover["v1"]: is not defined in Subsets'),
    ("service-resolver", {"Failover": {"*": {}}}, 'Failover["*"]: one of Service'),
    ("service-resolver", {"Redirect": {}}, "Redirect: is empty"),
    ("service-resolver", {"Redirect": {"Service": "b", "Peer": "*"}}, "is no peer name"),
    ("service-resolver", {"LoadBalancer": {"HashPolicies": [{"SourceIP": True}]}}, "needs Policy ring_hash"),
    ("service-intentions", {}, "Sources: is missing"),
    ("service-intentions", {"Sources": [{"Name": "a"}]}, "Sources[0].Action: give either"),
    ("mesh", {"TLS": {"Incoming": {"TLSMaxVersion": "TLSv1_2"}}}, "TLSMaxVersion: 'TLSv1_2' must be one of"),
    ("mesh", {"ValidateClusters": True}, "is not supported"),
    ("jwt-provider", {}, "JSONWebKeySet: is missing"),
    ("jwt-provider", {"JSONWebKeySet": {"Local": {"JWKS": "AAAA"}}}, "JWKS: must be base64"),
    (
        "jwt-provider",
        {"JSONWebKeySet": {"Local": {"JWKS": "eyJrZXlzIjpbeyJrIjoieCJ9XX0="}}},
        "private or symmetric",
    ),
    (
        "service-faults",
        {"Faults": [{"Name": "x", "Delay": DELAY}]},
        "EndsAt: is missing: a fault must have an end time",
    ),
    ("service-faults", {"Faults": [{"Name": "x", "EndsAt": END}]}, "Faults[0]: give Abort, Delay"),
    (
        "service-faults",
        {"Faults": [{"Name": "x", "Delay": DELAY, "EndsAt": "2026-03-01"}]},
        "must be an RFC 3339 time",
    ),
    ("service-rate-limits", {"Limits": [{"Name": "l"}]}, "RequestsPerSecond: must be above 0"),
    ("egress", {"BindAddress": "10.0.0.1"}, "BindAddress: must be loopback"),
    (
        "egress",
        {"Rules": [{"Name": "r", "Hosts": ["http://x"]}]},
        "Rules[0].Hosts[0]: 'http://x' must be a host",
    ),
]


@pytest.mark.parametrize(("kind", "fields", "says"), BAD)
def test_invalid_entry_error_gives_field_and_reason(kind: str, fields: dict[str, Any], says: str) -> None:
    with pytest.raises(InvalidEntry) as refused:
        _entry(kind, **fields)
    assert says in str(refused.value)


def test_unimplemented_kinds_report_not_supported_yet() -> None:
    for kind in NOT_YET:
        with pytest.raises(UnreadableEntry, match="not supported yet"):
            entry_from_json({"Kind": kind, "Name": "x"})


def test_oversized_entry_is_rejected() -> None:
    with pytest.raises(InvalidEntry, match="over"):
        parse(b" " * (ENTRY_BYTES_MAX + 1))


def test_hcl_blocks_and_floats_are_normalized() -> None:
    entry = _entry("service-splitter", Splits={"Weight": 100.0, "RequestHeaders": [{"Set": [{"a": "b"}]}]})
    assert to_document(entry)["Splits"] == [{"Weight": 100, "RequestHeaders": {"Set": {"a": "b"}}}]


@given(
    st.recursive(
        st.none() | st.booleans() | st.floats() | st.text(),
        lambda it: st.lists(it) | st.dictionaries(st.text(), it),
    )
)
@pytest.mark.system
def test_arbitrary_json_parses_or_raises_invalid_entry(value: Any) -> None:
    for raw in (value, {"Kind": "service-router", "Name": "a", "Routes": value}):
        try:
            entry_from_json(raw)
        except InvalidEntry as refused:
            assert "\n" not in str(refused)[:20]


_SCALARS: st.SearchStrategy[Any] = st.one_of(
    st.booleans(), st.integers(-1, 101), st.sampled_from([0.5, 100.0]),
    st.sampled_from(["", "a", "v1", "/x", "1s", "GET", "allow", "http", "header", "*", END, "https://a/b"]),
)  # fmt: skip


def _of(spec: Spec, depth: int) -> st.SearchStrategy[Any]:
    """Values for a field, most of them of about the right shape."""
    if spec.inner is None or not depth:
        return st.one_of(
            _SCALARS, st.lists(_SCALARS, max_size=2), st.dictionaries(st.sampled_from("av"), _SCALARS)
        )
    inner = _object(spec.inner, depth - 1)
    return st.one_of(inner, st.lists(inner, max_size=2), st.dictionaries(st.sampled_from(["*", "v1"]), inner))


@cache
def _object(kind: type, depth: int) -> st.SearchStrategy[dict[str, Any]]:
    fields = {known.spec.name: known.spec for known in fields_of(kind).values()}
    names = st.lists(st.sampled_from(sorted(fields)), max_size=4, unique=True)
    return names.flatmap(
        lambda some: st.fixed_dictionaries({name: _of(fields[name], depth) for name in some})
    )


@pytest.mark.parametrize("kind", sorted(KINDS))
@settings(max_examples=60, deadline=None, suppress_health_check=list(HealthCheck))
@given(data=st.data())
@pytest.mark.system
def test_accepted_entries_encode_canonically(kind: str, data: st.DataObject) -> None:
    fields = data.draw(_object(KINDS[kind], 3))
    try:
        entry = _entry(kind, **{key: it for key, it in fields.items() if key not in ("Kind", "Name")})
    except InvalidEntry:
        return
    body = encode_entry(entry)
    assert decode_entry(body) == entry
    assert encode_entry(decode_entry(body)) == body
    assert orjson.loads(body) == to_document(entry)


def test_upstream_config_ignores_unknown_keys() -> None:
    from registry.config_entries.schema import read

    raw = {"connect_timeout_ms": 5, "limits": {"max_connections": 3}, "envoy_x": 1}
    found = read(UpstreamConfig, raw, "Config", is_lenient=True)
    assert (found.connect_timeout_ms, found.limits and found.limits.max_connections) == (5, 3)
    assert dataclasses.replace(found, connect_timeout_ms=0, limits=None) == UpstreamConfig()
