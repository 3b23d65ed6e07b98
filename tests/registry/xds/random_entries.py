"""Random catalogs around the proxy of `web`: every kind of config entry, with ordinary and extreme values."""

import base64
import json
import random
from dataclasses import replace

from registry.catalog.apply import dry_run
from registry.catalog.cross_table.entries import set_config_entry
from registry.catalog.tables.services import Upstream
from registry.config_entries.api_rules import parse_client_entry
from registry.config_entries.kinds import encode_entry
from registry.errors import CommandRefused
from registry.mesh import validation
from tests.registry.mesh.cluster_catalogs import SUBSETS, joined
from tests.support.control_plane.catalog import proxy, stamp
from tests.support.control_plane.proxy_world import add_instance, compiled
from tests.support.identity.tokens import jwks
from weft.kernel.steps import run_steps

TRIES_MAX = 200
ODD_TRIES = 40  # for each entry; most are refused


def draw(shape, chance):
    """A tuple is a choice. A list has one to three items. A key that ends in "?" may be missing."""
    if isinstance(shape, tuple):
        return draw(chance.choice(shape), chance)
    if isinstance(shape, list):
        return [draw(it, chance) for it in (shape if len(shape) > 1 else shape * chance.randint(1, 3))]
    if isinstance(shape, dict):
        keys = [key for key in shape if not key.endswith("?") or chance.random() < 0.5]
        return {key.removesuffix("?"): draw(shape[key], chance) for key in keys}
    return shape


TEXT = ("a", "A b", "a, b", "50%", "%REQ(x)%", "%DOWNSTREAM_PEER_URI%", "(.*[\\", "x" * 500)
PATH = ("/", "/a", "/a/", "/A.b/C", "/a%2Fb", "/(a\\1", "/%REQ(x)%")
PATTERN = (".*", "^/a$|^/b$", "(?i)/a+", r"/\pL{20}", r"/\Qa)", "[$)]", "(?P<n>a)")
HEADER = ("x-a", "X_B", "cookie", "authorization", "x-b-bin", "x-envoy-a", "x-%a'%")
TIME = ("1ms", "250ms", "60s")
COUNT = (1, 2, 100)
PERCENT = (1, 50, 100)
VALUE = ({"Present": True}, {"Regex": PATTERN}, {"Exact": (*TEXT, "é")})
PART = tuple({it: TEXT, "IgnoreCase?": True} for it in ("Exact", "Prefix", "Suffix", "Contains"))
RULES = {
    "Header?": [tuple({"Name": (*HEADER, "host", "grpc-a"), "Invert?": True, **it} for it in VALUE + PART)],
    "Methods?": [("GET", "POST", "M-SEARCH")],
}
PATHS = tuple({it: (*PATH, "/é"), "CaseInsensitive?": True} for it in ("PathExact", "PathPrefix"))
MATCH = (
    *({"HTTP": RULES | it} for it in (*PATHS, {"PathRegex": PATTERN})),
    {"HTTP": {"QueryParam": [tuple({"Name": ("q", "a b"), **it} for it in VALUE)]}},
    {"GRPC": ({"Service": "a.B", "Method?": "C"}, {"Method": "C"}), "HTTP?": RULES},
)
INBOUND_MATCH = tuple({"Sources?": [("audit", "web@west", "web@nowhere")], **it} for it in MATCH)
EDIT = {"Set?": {"x-a": TEXT, "x-c?": ""}, "Add?": {"x-a": TEXT}, "Remove?": [HEADER]}
EDITS = {"RequestHeaders?": EDIT, "ResponseHeaders?": EDIT}
COOKIE = ({"Session": True}, {"TTL": TIME, "Path?": "/a"})
HASH = (
    {"SourceIP": True},
    {"Field": ("header", "query_parameter"), "FieldValue": HEADER, "Terminal?": True},
    {"Field": "header", "FieldValue": "Host"},
    {"Field": "cookie", "FieldValue": "id", "CookieConfig?": COOKIE},
)
TO = ({"Service": "audit"}, {"Service": "nobody"}, {"Service": "orders", "ServiceSubset": ("v1", "v2")})
DESTINATION = EDITS | {
    "ServiceSubset?": "v1",
    "PrefixRewrite?": PATH,
    "RequestTimeout?": TIME,
    "IdleTimeout?": TIME,
    "PerTryTimeout?": TIME,
    "NumRetries": (0, 1, 9),
    "RetryOn?": [("5xx", "reset", "unavailable", "retriable-4xx", "cancelled")],
    "RetryOnStatusCodes?": [(409, 503)],
    "RetryBackoff?": {"Base?": TIME, "Max": "60s"},
    "RetryBudget?": {"Percent?": PERCENT, "Min?": COUNT},
    "Sticky?": [HASH],
    "Mirrors?": [tuple({"Percent": (0.01, 100), **it} for it in TO)],
}
RING = {"MinimumRingSize?": (1, 2048), "MaximumRingSize?": (8, 4096)}
BALANCER = (
    {"Policy": ("random", "round_robin"), "SlowStart?": TIME},
    {"Policy": "least_request", "LeastRequestConfig?": {"ChoiceCount": COUNT}, "SlowStart?": TIME},
    {"Policy": "ring_hash", "RingHashConfig?": RING, "HashPolicies": [HASH]},
    {"Policy": "maglev", "HashPolicies": [HASH]},
)
PROBES = ({"TCP": True}, {"HTTP": {"Path": PATH}}, {"GRPC": {"Service?": "a.B"}})
CHECK = tuple({"Interval?": ("10s", "60s"), "HealthyThreshold?": COUNT, **it} for it in PROBES)
UPSTREAM = {
    "Limits?": {"MaxConnections?": COUNT, "MaxPendingRequests?": COUNT, "MaxConcurrentRequests?": COUNT},
    "HealthCheck?": CHECK,
    "MeshGateway?": {"Mode": ("none", "local", "remote")},
    "PassiveHealthCheck?": {
        "Interval?": TIME,
        "MaxFailures?": COUNT,
        "ConsecutiveGatewayFailure?": COUNT,
        "EnforcingConsecutive5xx?": (0, 100),
        "MaxEjectionPercent?": PERCENT,
        "BaseEjectionTime?": TIME,
        "MaxEjectionTime?": TIME,
        "SuccessRateStdev?": 1.9,
        "FailurePercent?": PERCENT,
        "PanicPercent?": PERCENT,
    },
}
CLAIM = tuple(
    {"Path": [("a", "b")], **it} for it in ({"Value?": TEXT}, {"Word": "a"}, {"Boolean": (True, False)})
)
JWT = {"Providers": [{"Name": ("idp", "far"), "VerifyClaims?": [CLAIM]}]}
ACTION = ("allow", "deny")
DECISION = (
    {"Action": ACTION},
    {"Permissions": [tuple({"Action": ACTION, "JWT?": JWT, **it} for it in MATCH)]},
)
INTENTIONS = {
    "Sources": [tuple({"Name": ("*", "audit", "a.b"), "Peer?": "west", **it} for it in DECISION)],
    "JWT?": JWT,
}
LOCATION = (
    {"Header": {"Name": HEADER, "ValuePrefix?": "Bearer ", "Forward?": True}},
    {"QueryParam": {"Name": "token"}},
    {"Cookie": {"Name": "token"}},
)
PROVIDER = {
    "Issuer?": "idp",
    "Audiences?": [TEXT],
    "Locations?": [LOCATION],
    "Forwarding?": {"HeaderName": "x-claims"},
}
KEYS = tuple(base64.b64encode(jwks(it).encode()).decode() for it in ("p256", "p521", "rsa", "ed25519"))
EFFECT = (
    {"Abort": ({"HTTPStatus": (200, 599), "GRPCStatus?": 14}, {"GRPCStatus": 16})},
    {"Delay": ({"Fixed": TIME}, {"Distribution": "exponential", "Mean": TIME})},
    {"BytesPerSecond": (1, 10**9)},
    {"Reset": True},
)
RULE = {"Name": tuple("abcdefgh"), "Match?": INBOUND_MATCH}
NORMALIZATION = {
    "InsecureDisablePathNormalization?": True,
    "MergeSlashes?": True,
    "PathWithEscapedSlashesAction?": ("KEEP_UNCHANGED", "REJECT_REQUEST", "UNESCAPE_AND_FORWARD"),
    "HeadersWithUnderscoresAction?": ("REJECT_REQUEST", "DROP_HEADER"),
}
ENTRIES = {
    "proxy-defaults/global": {
        "Tracing?": {"SamplePercent": PERCENT, "OTLPEndpoint": "grpc://collector.invalid:4317"},
        "AccessLogs?": {"Enabled": True, "Type": "file", "Path": PATH},
        "Config?": {"health_check": CHECK},
    },
    "egress/global": {"BindPort": 15001, "Rules": [{"Name": "a", "Hosts": ["a.invalid"], "Ports?": [443]}]},
    "mesh/mesh": {"HTTP": {"Incoming": {"RequestNormalization": NORMALIZATION}}},
    "exported-services/default": {"Services": [{"Name": "web", "Consumers": [{"Peer": "west"}]}]},
    "jwt-provider/idp": PROVIDER | {"JSONWebKeySet": {"Local": {"JWKS": KEYS}}},
    "jwt-provider/far": PROVIDER | {"JSONWebKeySet": {"Remote": {"URI": "https://idp.invalid/keys"}}},
    "service-defaults/cache": {"Protocol?": ("tcp", "http", "grpc")},
    "service-defaults/web": {
        "Protocol?": ("http", "http2", "grpc"),
        "MaxInboundConnections?": COUNT,
        "MaxInboundRequests?": COUNT,
        "LocalConnectTimeoutMs?": COUNT,
        "LocalRequestTimeoutMs?": COUNT,
        "LocalKeepAliveMs?": COUNT,
        "TCPIdleTimeout?": TIME,
        "KeepSlashes?": True,
        "MaxRequestHeadersKB?": (1, 96, 1024),
        "HealthChecks?": [CHECK],
        "RateLimits?": {"InstanceLevel": {"Routes": [{"PathPrefix": PATH, "RequestsPerSecond": COUNT}]}},
        "UpstreamConfig": {"Defaults": UPSTREAM},
    },
    "service-resolver/orders": {
        "Subsets": SUBSETS,
        "Failover?": {"*": {"Targets": [(*TO, {"Peer": "west"}, {"Service": "db"})]}},
        "ConnectTimeout?": TIME,
        "LoadBalancer?": BALANCER,
        "PrioritizeByLocality?": {"Mode": "failover"},
    },
    "service-splitter/orders": {
        "Splits": [tuple({"Weight": weight, **it, **EDITS} for it in TO) for weight in (0.01, 99.99)],
        "Sticky?": [HASH],
    },
    "service-router/orders": {"Routes": [{"Match": MATCH, "Destination": DESTINATION}]},
    "service-intentions/web": INTENTIONS,
    "service-intentions/*": {"Sources": [{"Name": ("*", "audit"), "Action": ACTION}]},
    "service-rate-limits/web": {
        "Limits": [RULE | {"RequestsPerSecond": (0.001, 7.5, 10**6), "Burst?": COUNT, "PerCaller?": True}]
    },
    "service-faults/web": {
        "Faults": [tuple(RULE | it | {"Percent": PERCENT, "EndsAt": "1970-01-01T00:10:00Z"} for it in EFFECT)]
    },
}


ODD = (
    *(
        "Zürich",
        "a ",
        " a",
        "a\tb",
        "Host",
        "te",
        "grpc-timeout",
        "content-length",
        "é" * 256,
        "a" * 256,
        "a;b",
    ),
    *(
        "/my files/",
        "/Zürich/",
        "/a;b",
        "/\t",
        "2m",
        "2h",
        "24h",
        "1ns",
        0,
        1e-9,
        1,
        100,
        65_536,
        10**6,
        2**31 - 1,
    ),
)
"""Values at the edge of what one field or another takes."""


def with_odd_value(body, chance):
    """A copy with one value replaced."""
    if isinstance(body, dict | list) and body:
        at = chance.choice(list(body) if isinstance(body, dict) else range(len(body)))
        changed = body.copy()
        changed[at] = with_odd_value(body[at], chance)
        return changed
    return chance.choice(ODD)


def write(world, body):
    """Stores an entry as `PUT /v1/config` does, and raises what that refuses."""
    entry = parse_client_entry(json.dumps(body).encode())
    validation.check_nested_objects(entry)
    validation.check_trusted_headers(world.state, entry)
    command = set_config_entry(stamp(), encode_entry(entry))
    run_steps(validation.check_routes(world.state, dry_run(world.state, command), entry))
    world.do(command)


def random_view(seed):
    """The mesh resources of web's proxy, in which a sidecar finds no problem."""
    chance = random.Random(seed)
    east, west = joined()
    west.gateway(draw(("10.2.0.1", "gateway.invalid"), chance))
    east.gateway("10.3.0.1")
    east.sync(west)
    here = b'{"Region":"r","Zone":"z"}'
    add_instance(east.world, "orders", 4, locality_json=here, weight_passing=65535)
    add_instance(
        east.world, "db", 5, address=draw(("10.1.0.1", "fd00::1", "fe80::1%lo", "db.invalid"), chance)
    )
    upstreams = (
        Upstream("orders", 9191, draw(("", "::1"), chance)),
        Upstream("orders", 9192, destination_peer="west"),
        Upstream("cache", 9193),
        Upstream("db", local_bind_socket_path="/run/web/db.sock"),
    )
    east.world.register(replace(proxy("web-1", "web", upstreams=upstreams), locality_json=here))
    for name, shape in ENTRIES.items():
        _put_valid(east, name, shape, chance)
    return list(compiled(east.world).values())


def _put_valid(site, name, shape, chance):
    """Writes a valid entry, and then as many odd values into it as the API takes."""
    named = dict(zip(("Kind", "Name"), name.split("/"), strict=True))
    drawn = (draw(shape, chance) or {"Meta": {"a": "b"}} for _ in range(TRIES_MAX))
    body = next((it for it in drawn if _accepted(site, named, it)), None)
    assert body, f"the registry accepts no {name}"
    for _ in range(ODD_TRIES):
        body = _accepted(site, named, with_odd_value(body, chance)) or body


def _accepted(site, named, body):
    try:
        write(site.world, named | body)
    except CommandRefused:
        return None
    return body
