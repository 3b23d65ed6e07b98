"""Makes, for any field of a config entry, pairs of entries that differ only in that field."""

import base64
import re
from contextlib import suppress
from itertools import product

from registry.config_entries.errors import InvalidEntry
from registry.config_entries.kinds import entry_from_json
from registry.config_entries.schema import fields_of
from tests.guards.draws import CLIENTS
from tests.sidecar.gateways.jwt_rules import PROVIDER
from tests.support.data_plane.ingress import SHOP, pair_for
from tests.support.identity.tokens import jwks

ORDERS, TLS = [{"Name": "orders"}], {"Certificates": [{"Name": "shop"}]}
LISTENER = {"Name": "a", "Port": 9080, "Protocol": "http"}
SUBSETS = {"Subsets": {"v1": {"Filter": "Service.Meta.version == v1"}}}
FAULT = {"Name": "f", "Percent": 50, "EndsAt": "2100-01-01T00:00:00Z"}
HEADER = {"Field": "header", "FieldValue": "a"}
PATHS = [{it: "/a"} for it in ("PathPrefix", "PathExact", "PathRegex")]
TESTS = [
    *({"Name": "a", it: "a"} for it in ("Exact", "Prefix", "Suffix", "Contains", "Regex")),
    {"Name": "a", "Present": True},
]
OBJECTS = {
    "Abort": [{"HTTPStatus": 500}, {"GRPCStatus": 14}],
    "AccessLogs": [{"Enabled": True}, {"Enabled": True, "Type": "file", "Path": "/a"}],
    "ActiveHealthCheck": [{"TCP": True}, {"GRPC": {}}, {}],
    "ApiGateway": [{"Listeners": [LISTENER]}],
    "ApiListener": [LISTENER, LISTENER | {"Protocol": "tcp"}],
    "ApiListenerTls": [TLS, {}],
    "Backend": ORDERS,
    "CertificateRef": [{"Name": "shop"}],
    "Claim": [{"Path": ["a"], "Value": "a"}, {"Path": ["a"]}],
    "CookieConfig": [{}, {"TTL": "1m"}],
    "Cors": [{"AllowOrigins": ["https://a.test"]}],
    "DefaultIntention": [{"Action": "deny"}],
    "Delay": [
        {"Fixed": "1s"},
        {"Distribution": "normal", "Mean": "1s", "Deviation": "1s"},
        {"Distribution": "uniform", "Min": "1s", "Max": "9s"},
    ],
    "Egress": [{"BindPort": 3128}],
    "EgressRule": [{"Name": "a", "Hosts": ["a.test"]}],
    "ExportedService": [{"Name": "it"}, {"Name": "it", "Consumers": [{"Peer": "west"}]}],
    "ExtAuthz": [{"Service": "orders"}, {"Service": "orders", "Protocol": "grpc"}, {"Disabled": True}],
    "Failover": [
        {"Service": "orders"},
        {},
        {"Targets": [{"Peer": "west"}, {"Service": "audit"}]},
        {"Datacenters": ["dc2"]},
        {"SamenessGroup": "shops"},
    ],
    "FailoverTarget": [{"Service": "audit"}, {"Service": "orders"}],
    "FaultRule": [FAULT | {"Abort": {"HTTPStatus": 500}}, FAULT | {"BytesPerSecond": 2000}],
    "FrontendValidation": [*CLIENTS.values()],
    "GatewayTls": [TLS, {}],
    "GrpcRules": [{"Service": "a"}],
    "HashPolicy": [HEADER, HEADER | {"Field": "cookie"}, {"SourceIP": True}],
    "HeaderCondition": [{"Match": "exact", "Name": "a", "Value": "a"}],
    "HeaderMatch": TESTS,
    "HttpBackend": ORDERS,
    "HttpCheck": [{"Path": "/"}],
    "HttpRoute": [{"Parents": [{"Name": "it"}], "Rules": [{"Services": ORDERS}]}],
    "HttpRule": [{"Services": ORDERS}, {}, {"Services": [*ORDERS, {"Name": "audit"}]}],
    "HttpRules": PATHS,
    "IngressGateway": [{"Listeners": [{"Port": 9080, "Services": ORDERS}]}],
    "IngressListener": [
        {"Port": 9080, "Protocol": "http", **it} for it in ({"Services": ORDERS}, {"RedirectToHTTPS": True})
    ],
    "IngressService": ORDERS,
    "InlineCertificate": [SHOP],
    "InstanceLevel": [{"RequestsPerSecond": 5}],
    "JwtForwarding": [{"HeaderName": "a"}],
    "JwtProvider": [PROVIDER],
    "JwtProviderRef": [{"Name": "idp"}],
    "LinkedService": [{"Name": "outside", "CAFile": "a", "CertFile": "a", "KeyFile": "a"}],
    "LoadBalancer": [{"Policy": "ring_hash", "HashPolicies": [HEADER]}, {"Policy": "least_request"}],
    "LocalJwks": [PROVIDER["JSONWebKeySet"]["Local"]],
    "LocationHeader": [{"Name": "a"}],
    "LocationName": [{"Name": "a"}],
    "Member": [{"Peer": "west"}, {"Partition": "default"}],
    "Mirror": [{"Service": "orders"}],
    "Parent": [{"Name": "it"}],
    "PassiveHealthCheck": [
        {},
        {"SuccessRateStdev": 2, "FailurePercent": 50, "ConsecutiveGatewayFailure": 2, "Interval": "1s"},
    ],
    "PathCondition": [{"Match": "exact", "Value": "/a"}],
    "PathModifier": [{"ReplaceFullPath": "/a"}, {"ReplacePrefixMatch": "/a"}],
    "Permission": [{"Action": "allow", "Port": "*"}],
    "PortDefaults": [{"Name": "admin", "ProxyProtocol": "v1"}, {"Name": "admin"}],
    "QueryCondition": [{"Match": "exact", "Name": "a", "Value": "a"}],
    "QueryMatch": TESTS,
    "RateLimitRoute": [it | {"RequestsPerSecond": 5} for it in PATHS],
    "RateLimitRule": [{"Name": "a", "RequestsPerSecond": 5}],
    "Redirect": [{"Service": "audit"}],
    "RemoteJwks": [{"URI": "https://a.test"}],
    "RequestRedirect": [{"Scheme": "https"}],
    "RouteDestination": [{"NumRetries": 1}],
    "SamenessGroup": [
        {"Members": [{"Peer": "west"}], "IncludeLocal": True, "DefaultForFailover": True},
        {"Members": [{"Peer": "west"}]},
    ],
    "ServiceIntentions": [{"Sources": [{"Name": "web", "Action": "allow"}]}],
    "ServiceResolver": [SUBSETS, {}, SUBSETS | {"DefaultSubset": "v1"}],
    "ServiceRoute": [{"Match": {"HTTP": PATHS[0]}}],
    "ServiceSplit": [{"Weight": 50}],
    "ServiceSplitter": [{"Splits": [{"Weight": 50}, {"Weight": 50, "Service": "audit"}]}],
    "SourceIntention": [{"Name": "web", "Action": "allow"}, {"Name": "web"}],
    "TcpRoute": [{"Parents": [{"Name": "it"}], "Services": ORDERS}],
    "Tracing": [{"OTLPEndpoint": "http://a.test"}],
    "UpstreamConfig": [{}, {"Name": "orders"}, {"Name": "orders", "Limits": {"MaxConcurrentRequests": 5}}],
}
"""Valid objects by class, where {} is none or leaves a field without meaning."""
WORDS = (
    *(
        "v1",
        "audit",
        "admin",
        "west",
        "shops",
        "other",
        "/b",
        "https://b.test",
        "127.0.0.2",
        "POST",
        "text/html",
        "1971-01-01T00:00:00Z",
    ),
    *(
        "Service.Meta.version == v2",
        pair_for("b.test")[0].decode(),
        base64.b64encode(jwks("rsa").encode()).decode(),
    ),
)
VALUES = (True, False, 3, 0, 64, 301, 403, 2048, "7s", "70ms", *WORDS, [503], {"b": "c"})


def leaves(kind):
    """Yields each field without fields of its own, as the list of the specs that lead to it."""
    for spec in (it.spec for it in fields_of(kind).values() if it.spec.is_supported):
        yield from ([spec, *it] for it in leaves(spec.inner)) if spec.inner else [[spec]]


def values_for(spec):
    """Candidates, of which the field takes some."""
    choices = re.findall("`(.+?)`", spec.what) or VALUES
    return [*choices, *([it] for it in choices)]


def pairs(kind, name, specs):
    *parents, leaf = specs
    if (kind.KIND, leaf.name) == ("service-splitter", "Weight"):  # no weight can change alone
        splits = ([{"Weight": it}, {"Weight": 100 - it, "Service": "audit"}] for it in (10, 20))
        yield [entry_from_json({"Kind": kind.KIND, "Name": name, "Splits": it}) for it in splits]
    values = values_for(leaf)
    *outer, inner = (OBJECTS.get(it.__name__, [{}]) for it in (kind, *(it.inner for it in parents)))
    for *around, own in product(*outer, inner):
        others = [own | {leaf.name: it} for it in values] + [
            it for it in inner if leaf.name in it.keys() - own.keys()
        ]
        for other in others:
            with suppress(InvalidEntry):
                pair = [
                    entry_from_json(_nested(around, parents, it) | {"Kind": kind.KIND, "Name": name})
                    for it in (other, own)
                ]
                if pair[0] != pair[1]:
                    yield pair


def _nested(around, parents, value):
    for holder, spec in zip(reversed(around), reversed(parents), strict=True):
        if spec.what.startswith("list"):
            value = [value, *holder.get(spec.name, [])[1:]]
        elif spec.what.startswith("objects"):
            value = {"*" if spec.name == "Failover" else "v1": value}
        value = holder | {spec.name: value}
    return value
