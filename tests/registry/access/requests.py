"""Real requests for every route, with what each takes by Consul's documentation and ours.

`~` stands for a colour of the world, `<name>` for an id that the registry has given. Each request is made
about what is amber and about what is cobalt, by every token.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from tests.registry.access.populated_registry import HOME
from tests.registry.access.rights import NOBODY

OPEN = "open"
"""For everybody, whatever token they have."""


@dataclass(frozen=True)
class Ask:
    """`needs` is the right that it takes; "" where lists leave out what may not be read. Who has `whole` is
    told all that the answer can hold. `status` is what those are answered with who may, 0 where that depends.
    `says` is what the answer repeats, or has to tell."""

    method: str
    path: str
    needs: str = ""
    body: Any = None
    whole: str = NOBODY
    status: int = 200
    says: str = ""

    @property
    def writes(self) -> bool:
        return self.method != "GET"

    def takes_away(self, colour: str) -> bool:
        """Whether something of this colour goes by it, and nothing else."""
        goes = self.method == "DELETE" or "/deregister" in self.path or "/destroy/" in self.path
        return goes and colour in f"{self.path} {self.body}" and self.body != {"Node": f"{colour}-node"}

    def about(self, colour: str, ids: Mapping[str, Any]) -> Ask:
        """The same without placeholders."""
        given = {name: _filled(getattr(self, name), colour, ids) for name in _TEXTS}
        return replace(self, **given)


_TEXTS = ("path", "needs", "body", "whole", "says")


def _filled(value: Any, colour: str, ids: Mapping[str, Any]) -> Any:
    if isinstance(value, dict):
        return {_filled(key, colour, ids): _filled(it, colour, ids) for key, it in value.items()}
    if isinstance(value, list):
        return [_filled(it, colour, ids) for it in value]
    if not isinstance(value, str):
        return value
    text = value.replace("~", colour)
    if whole := _ID.fullmatch(text):
        return ids[whole[1]]
    return _ID.sub(lambda found: ids[found[1]], text)


_ID = re.compile("<([a-z-]+)>")


def get(path: str, needs: str = "", **more: Any) -> Ask:
    return Ask("GET", path, needs, **more)


def put(path: str, needs: str, body: object = None, **more: Any) -> Ask:
    return Ask("PUT", path, needs, body, **more)


def post(path: str, needs: str, body: object = None, **more: Any) -> Ask:
    return Ask("POST", path, needs, body, **more)


def delete(path: str, needs: str, **more: Any) -> Ask:
    return Ask("DELETE", path, needs, **more)


CLUSTER_WIDE = "acl:write | mesh:write | operator:write | peering:write"
SERVICE_READ, SERVICE_WRITE = "service:read ~-svc", "service:write ~-svc"
NODE_WRITE, KEY_WRITE = "node:write ~-node", "key:write ~-key/one"
HOME_READ, HOME_WRITE = f"agent:read {HOME}", f"agent:write {HOME}"
HOME_TOKENS = f"agent:=write {HOME} | acl:write"
PAIR = "source=~-caller&destination=~-svc"
METHOD = {
    "Type": "jwt",
    "Config": {"BoundAudiences": ["*"], "JWTValidationPubKeys": ["<key>"], "BoundIssuer": "new"},
}
RULE = {"BindType": "service", "BindName": "new"}
QUERY = {"Service": {"Service": "~-svc"}}
FAULT = {"Duration": "5m", "Fault": {"Reset": True}}
TTL = {"Name": "new", "TTL": "24h"}
NEXT = {"ID": "~-new", "Service": "~-svc", "Port": 1}
WHERE = "node-meta=where:meta-~-node"

ACL = (
    get("/v1/acl/auth-methods", "acl:read"),
    put("/v1/acl/auth-method", "acl:write", {"Name": "~-new", **METHOD}),
    get("/v1/acl/auth-method/~-method", "acl:read"),
    put("/v1/acl/auth-method/~-method", "acl:write", METHOD),
    delete("/v1/acl/auth-method/~-method", "acl:write"),
    get("/v1/acl/binding-rules", "acl:read"),
    put("/v1/acl/binding-rule", "acl:write", {"AuthMethod": "~-method", **RULE}),
    get("/v1/acl/binding-rule/<~-binding-rule>", "acl:read"),
    put("/v1/acl/binding-rule/<~-binding-rule>", "acl:write", RULE),
    delete("/v1/acl/binding-rule/<~-binding-rule>", "acl:write"),
    put("/v1/acl/bootstrap", NOBODY),
    put("/v1/acl/bootstrap", NOBODY, {"BootstrapSecret": "secret-of-the-next"}),
    post("/v1/acl/login", NOBODY, {"AuthMethod": "~-method", "BearerToken": "x.y.z"}),
    post("/v1/acl/logout", NOBODY),
    post("/v1/acl/oidc/auth-url", NOBODY, {"AuthMethod": "absent", "RedirectURI": "https://a.example/"}),
    post("/v1/acl/oidc/callback", NOBODY, {"AuthMethod": "absent", "State": "a", "Code": "b"}),
    post("/v1/acl/oidc/device-auth", NOBODY, {"AuthMethod": "absent"}),
    post("/v1/acl/oidc/device-token", NOBODY, {"AuthMethod": "absent", "State": "a"}),
    get("/v1/internal/ui/oidc-auth-methods", OPEN),
    get("/v1/ui-session"),
    post("/v1/ui-session", NOBODY, {"Token": "not-a-token"}),
    delete("/v1/ui-session", OPEN),
    get("/v1/acl/policies", "acl:read"),
    put("/v1/acl/policy", "acl:write", {"Name": "~-new", "Rules": 'acl = "write"'}),
    get("/v1/acl/policy/<~-policy>", "acl:read"),
    put("/v1/acl/policy/<~-policy>", "acl:write", {"Rules": 'acl = "write"'}),
    delete("/v1/acl/policy/<~-policy>", "acl:write"),
    get("/v1/acl/policy/name/~-policy", "acl:read"),
    get("/v1/acl/replication", OPEN),
    get("/v1/acl/peers", "acl:read"),
    get("/v1/acl/holdings?subject=ada", "acl:read"),
    get("/v1/acl/holdings?accessor=<imported>", "acl:read"),
    get("/v1/acl/holdings?orphaned", "acl:read"),
    get("/v1/internal/ui/acl-deletion?role=none", "acl:write"),
    get("/v1/internal/ui/deletion?kind=token&name=none", "acl:write"),
    get("/v1/internal/ui/deletion?kind=policy&name=<~-policy>", "acl:write"),
    get("/v1/internal/ui/deletion?kind=peering&name=none", "peering:write"),
    get("/v1/impact/policy/<~-policy>", "acl:read"),
    put("/v1/acl/export/east?role=~-role", "acl:write"),
    delete("/v1/acl/export/east?role=~-role", "acl:write"),
    put("/v1/acl/import/east", "acl:write", {"Ceiling": {"Name": "~-policy"}}),
    delete("/v1/acl/import/east", "acl:write"),
    put("/v1/acl/block/<imported>", "acl:write"),
    delete("/v1/acl/block/<imported>", "acl:write"),
    get("/v1/acl/token/<imported>?expanded", "acl:read"),
    get("/v1/acl/tokens?imported", "acl:read"),
    get("/v1/acl/roles?imported", "acl:read"),
    get("/v1/acl/roles", "acl:read"),
    put("/v1/acl/role", "acl:write", {"Name": "~-new"}),
    get("/v1/acl/role/<~-role>", "acl:read"),
    put("/v1/acl/role/<~-role>", "acl:write", {"Description": "new"}),
    delete("/v1/acl/role/<~-role>", "acl:write"),
    get("/v1/acl/role/name/~-role", "acl:read"),
    get("/v1/acl/templated-policies", "acl:read"),
    get("/v1/acl/templated-policy/name/builtin/service", "acl:read"),
    post("/v1/acl/templated-policy/preview/builtin/service", "acl:read", {"Name": "new"}),
    get("/v1/acl/tokens", "acl:read"),
    put("/v1/acl/token", "acl:write", {"Policies": [{"Name": "global-management"}]}),
    get("/v1/acl/token/<~-token>?expanded", "acl:read"),
    put("/v1/acl/token/<~-token>", "acl:write", {"Policies": [{"Name": "global-management"}]}),
    put("/v1/acl/token/<~-token>/clone", "acl:write"),
    delete("/v1/acl/token/<~-token>", "acl:write"),
    get("/v1/acl/token/self?expanded"),
    post("/v1/internal/acl/authorize", "", [{"Resource": "acl", "Access": "write"}]),
    put(
        "/v1/join",
        NOBODY,
        {"token_id": "<~-join>", "secret": "a guess", "node": "~-guest", "csr_der": "<csr>"},
    ),
    put("/v1/join/server", NOBODY, {"ID": "<~-join>", "Secret": "a guess", "Node": "s9", "Asker": "a"}),
    get("/v1/operator/keys", "acl:write & operator:write", whole="acl:write"),
    get("/v1/operator/secrets", "operator:read"),
    Ask("POST", "/v1/operator/rotate-key", "acl:write & operator:write", status=400),
    Ask("POST", "/v1/operator/rotate-management-token", "acl:write & operator:write", {}, status=400),
    Ask("POST", "/v1/operator/rotate-server-root", "acl:write & operator:write", status=400),
    Ask("POST", "/v1/operator/retire-server-root", "acl:write & operator:write", status=400),
    put("/v1/join/again", NOBODY, {"join": {"node": "~-guest", "csr_der": "<csr>"}}),
    get("/v1/join/cluster", OPEN),
    put("/v1/join-token", "acl:write", {"Node": "~-new"}),
    delete("/v1/join-token/<~-join>", "acl:write"),
    get("/v1/join-tokens", "acl:read"),
    Ask("POST", "/v1/peering/token", "peering:write", {"PeerName": "north"}),
    Ask("POST", "/v1/peering/establish", "peering:write", {"PeerName": "north"}, status=400),
    get("/v1/peering/north", "peering:read", status=404),
    delete("/v1/peering/north", "peering:write"),
    get("/v1/peerings", "peering:read"),
    get("/v1/impact/peering/east", "peering:read"),
    get("/v1/snapshot", "acl:write", whole="acl:write"),
    get("/v1/snapshot?stale", "acl:write", whole="acl:write"),
    put("/v1/snapshot", "acl:write", "<snapshot>"),
    get("/v1/operator/backup", "operator:read"),
    put("/v1/operator/backup", "acl:write", {"ClusterID": "another", "Index": 1}, status=400),
)

AGENT = (
    post(
        "/v1/agent/connect/authorize",
        SERVICE_WRITE,
        {"Target": "~-svc", "ClientCertURI": "spiffe://<domain>/ns/default/dc/dc1/svc/~-caller"},
    ),
    get("/v1/agent/health/service/id/~-here", SERVICE_READ),
    get("/v1/agent/health/service/name/~-svc", SERVICE_READ),
    get("/v1/agent/condition", "operator:read"),
    get("/v1/agent/host", "operator:read"),
    put("/v1/agent/join/192.0.2.1", HOME_WRITE, status=400),
    put("/v1/agent/leave", HOME_WRITE),
    put("/v1/agent/maintenance?enable=true", f"node:write {HOME}"),
    get("/v1/agent/metrics", HOME_READ, whole=HOME_READ),
    get("/v1/agent/metrics?format=prometheus", HOME_READ, whole=HOME_READ),
    get(
        "/v1/agent/metrics/application?instance=dc1/none/none",
        "service:read * & node:read * & agent:read *",
        status=404,
    ),
    get("/v1/agent/metrics/sidecar?instance=dc1/none/none", "service:read * & node:read *", status=404),
    get("/v1/agent/metrics/stream?seconds=0.001", HOME_READ, whole=HOME_READ),
    get("/v1/agent/monitor?seconds=0.001", HOME_READ, whole=HOME_READ),
    put("/v1/agent/reload", HOME_WRITE),
    get("/v1/agent/service/~-here", SERVICE_READ),
    put("/v1/agent/service/maintenance/~-here?enable=true", SERVICE_WRITE),
    put("/v1/agent/token/agent", HOME_TOKENS, {"Token": "secret-~-token"}),
    put("/v1/agent/token/default", HOME_TOKENS, {"Token": ""}),
    get("/v1/agent/version", HOME_READ),
    get("/v1/agent/machine", OPEN),
    get("/v1/agent/checks"),
    get('/v1/agent/checks?filter=ServiceName=="~-svc"'),
    put("/v1/agent/check/deregister/~-check", SERVICE_WRITE),
    put("/v1/agent/check/fail/~-check?note=new", SERVICE_WRITE),
    put("/v1/agent/check/pass/~-check?note=new", SERVICE_WRITE),
    put("/v1/agent/check/warn/~-check?note=new", SERVICE_WRITE),
    put("/v1/agent/check/update/~-check", SERVICE_WRITE, {"Status": "critical"}),
    *(
        put(f"/v1/agent/check/{verb}/of-the-node", f"node:write {HOME}", {"Status": "critical"})
        for verb in ("deregister", "fail", "pass", "update", "warn")
    ),
    put("/v1/agent/check/register", SERVICE_WRITE, TTL | {"ServiceID": "~-here"}),
    put("/v1/agent/check/register", f"node:write {HOME}", TTL),
    put(  # takes the id of another service's check
        "/v1/agent/check/register",
        f"service:write amber-svc & {SERVICE_WRITE}",
        TTL | {"ID": "~-check", "ServiceID": "amber-here"},
    ),
    get("/v1/agent/connect/ca/leaf/~-svc", SERVICE_WRITE),
    get("/v1/agent/connect/ca/roots", OPEN),
    get("/v1/agent/members"),
    get('/v1/agent/members?filter=Name=="~-vm"'),
    get("/v1/agent/self", HOME_READ, whole=HOME_READ),
    put("/v1/agent/service/deregister/~-here", SERVICE_WRITE),
    put("/v1/agent/service/register", SERVICE_WRITE, {"ID": "~-new", "Name": "~-svc"}),
    put("/v1/agent/service/register?credential", SERVICE_WRITE, {"ID": "~-new", "Name": "~-svc"}),
    put(  # takes the id of another service
        "/v1/agent/service/register",
        f"service:write amber-svc & {SERVICE_WRITE}",
        {"ID": "~-here", "Name": "amber-svc"},
    ),
    put(  # speaks for another service
        "/v1/agent/service/register",
        f"service:write amber-proxy & {SERVICE_WRITE}",
        {
            "Name": "amber-proxy",
            "Kind": "connect-proxy",
            "Port": 1,
            "Proxy": {"DestinationServiceName": "~-svc"},
        },
    ),
    get("/v1/agent/services"),
    get('/v1/agent/services?filter="tag-~-svc" in Tags'),
)

CATALOG = (
    get("/v1/catalog/gateway-services/~-svc"),
    get("/v1/catalog/node-services/~-node"),
    get("/v1/catalog/connect/~-svc"),
    get("/v1/catalog/datacenters", OPEN),
    get("/v1/catalog/node/~-node"),
    get('/v1/catalog/node/~-node?filter=Service=="amber-svc"'),
    get("/v1/catalog/nodes"),
    get(f"/v1/catalog/nodes?{WHERE}&near=~-node"),
    get('/v1/catalog/nodes?filter=Meta.where=="meta-~-node"'),
    get("/v1/catalog/service/~-svc"),
    get(f"/v1/catalog/service/amber-svc?{WHERE}&near=~-node"),
    get('/v1/catalog/service/amber-svc?filter=Node=="~-node"'),
    get("/v1/catalog/services"),
    get(f"/v1/catalog/services?{WHERE}"),
    get('/v1/catalog/services?filter=Node=="~-node"'),
    put("/v1/catalog/deregister", NODE_WRITE, {"Node": "~-node"}),
    put(
        "/v1/catalog/deregister", f"{NODE_WRITE} | {SERVICE_WRITE}", {"Node": "~-node", "ServiceID": "~-svc"}
    ),
    put("/v1/catalog/deregister", f"{NODE_WRITE} | {SERVICE_WRITE}", {"Node": "~-node", "CheckID": "ok"}),
    put("/v1/catalog/deregister", NODE_WRITE, {"Node": "~-node", "CheckID": "up"}),
    put("/v1/catalog/register", NODE_WRITE, {"Node": "~-node", "Address": "10.9.9.9"}),
    put("/v1/catalog/register", SERVICE_WRITE, {"Node": "~-node", "SkipNodeUpdate": True, "Service": NEXT}),
    put(  # takes the id of another service
        "/v1/catalog/register",
        f"service:write amber-svc & {SERVICE_WRITE}",
        {"Node": "~-node", "SkipNodeUpdate": True, "Service": {"ID": "~-svc", "Service": "amber-svc"}},
    ),
    put(
        "/v1/catalog/register",
        SERVICE_WRITE,
        {"Node": "~-node", "SkipNodeUpdate": True, "Check": {"Name": "new", "ServiceID": "~-svc"}},
    ),
    put(
        "/v1/catalog/register",
        NODE_WRITE,
        {"Node": "~-node", "SkipNodeUpdate": True, "Check": {"Name": "new"}},
    ),
    get("/v1/coordinate/datacenters"),
    get("/v1/coordinate/node/~-node", "node:read ~-node"),
    get("/v1/coordinate/nodes"),
    put("/v1/coordinate/update", NODE_WRITE, {"Node": "~-node", "Coord": {"Vec": [0.5] * 8}}),
    get("/v1/health/checks/~-svc"),
    get(f"/v1/health/checks/amber-svc?{WHERE}&near=~-node"),
    get("/v1/health/connect/~-svc"),
    get("/v1/health/ingress/~-svc"),
    get("/v1/health/node/~-node"),
    get("/v1/health/service/~-svc"),
    get(f"/v1/health/service/amber-svc?passing&{WHERE}&near=~-node"),
    get('/v1/health/service/amber-svc?filter=Node.Meta.where=="meta-~-node"'),
    get("/v1/health/state/any"),
    get('/v1/health/state/passing?near=~-node&filter=Node=="~-node"'),
    *(get(f"/v1/internal/dns?dns=<~-by-{kind}>", says="~-svc") for kind in ("name", "mesh", "virtual")),
    get("/v1/internal/dns?dns=<~-by-tag>", says="tag-~-svc amber-svc"),
    get("/v1/internal/dns?dns=<~-by-query>", says="~-query"),
    get("/v1/internal/dns?dns=<~-by-node>", says="~-node"),
    get("/v1/internal/dns?dns=<~-by-address>"),
    get("/v1/internal/ui/service-topology/~-svc?kind=", SERVICE_READ),
    get("/v1/internal/ui/catalog-overview", "operator:read"),
    get("/v1/internal/ui/config-names"),
    get("/v1/internal/ui/intention-summaries"),
    post("/v1/internal/ui/config-validate", SERVICE_WRITE, {"Kind": "service-resolver", "Name": "~-svc"}),
    get("/v1/internal/ui/metrics-proxy/api/v1/query", "service:read * & node:read *", status=404),
    get("/v1/internal/ui/node/~-node", status=0),
    get("/v1/internal/ui/node-summaries"),
    get("/v1/internal/ui/nodes"),
    get("/v1/internal/ui/services"),
    get('/v1/internal/ui/services?filter=Node.Node=="~-node"'),
)

ROWS = (
    put("/v1/event/fire/~-event", "event:write ~-event", b"new"),
    get("/v1/event/list"),
    get("/v1/event/list?name=~-event"),
    get("/v1/kv/~-key/one", "key:read ~-key/one"),
    get("/v1/kv/~-key/one?raw", "key:read ~-key/one"),
    get("/v1/kv/?recurse", "key:list ", status=0),
    get("/v1/kv/?keys&separator=/", "key:list "),
    get("/v1/kv/~-key/?recurse", "key:list ~-key/", status=0),
    get("/v1/kv/~-key/?keys", "key:list ~-key/", status=0),
    put("/v1/kv/~-key/one", KEY_WRITE, b"new"),
    put("/v1/kv/~-key/one?acquire=<~-session>", KEY_WRITE, b"new"),
    delete("/v1/kv/~-key/one", KEY_WRITE),
    delete("/v1/kv/~-key/?recurse", "key:write ~-key/"),
    delete("/v1/kv/?recurse", "key:write *"),
    get("/v1/query"),
    post("/v1/query", "query:write ~-new", {"Name": "~-new", **QUERY}),
    get("/v1/query/<~-query>", "query:read ~-query"),
    get("/v1/query/~-query/explain", "query:read ~-query"),
    get("/v1/query/~-query/execute?near=~-node", says="~-svc"),
    put("/v1/query/<~-query>", "query:write ~-query", {"Name": "~-query", **QUERY, "DNS": {"TTL": "9s"}}),
    put("/v1/query/<~-query>", "query:write amber-new & query:write ~-query", {"Name": "amber-new", **QUERY}),
    delete("/v1/query/<~-query>", "query:write ~-query"),
    put("/v1/session/create", "session:write ~-node", {"Node": "~-node", "Checks": []}),
    put("/v1/session/destroy/<~-session>", "session:write ~-node"),
    get("/v1/session/info/<~-session>"),
    get("/v1/session/list"),
    get("/v1/session/node/~-node"),
    put("/v1/session/renew/<~-session>", "session:write ~-node"),
)


def _kv(verb: str, key: str) -> dict[str, Any]:
    return {"KV": {"Verb": verb, "Key": key}}


def _row(kind: str, verb: str, row: dict[str, Any], **more: str) -> dict[str, Any]:
    return {kind: {"Verb": verb, kind: row, **more}}


CHECK = {"Node": "~-node", "CheckID": "ok", "Name": "ok", "ServiceID": "~-svc", "Status": "critical"}
OURS = {"ID": "~-svc", "Service": "amber-svc"}

TXN = (
    put("/v1/txn", KEY_WRITE, [_kv("set", "~-key/one")]),
    put("/v1/txn", "key:read ~-key/one", [_kv("get", "~-key/one")]),
    put("/v1/txn", "key:read ~-key/one", [_kv("get-or-empty", "~-key/one")]),
    put("/v1/txn", "key:list ~-key/", [_kv("get-tree", "~-key/")]),
    put(
        "/v1/txn", f"key:read ~-key/one & {KEY_WRITE}", [_kv("get", "~-key/one"), _kv("delete", "~-key/one")]
    ),
    put("/v1/txn", "key:write ~-key/", [_kv("delete-tree", "~-key/")]),
    put("/v1/txn", "key:read ~-key/no", [_kv("check-not-exists", "~-key/no")]),
    put("/v1/txn", "node:read ~-node", [_row("Node", "get", {"Node": "~-node"})]),
    put("/v1/txn", NODE_WRITE, [_row("Node", "set", {"Node": "~-node", "Address": "10.9.9.9"})]),
    put("/v1/txn", NODE_WRITE, [_row("Node", "delete", {"Node": "~-node"})]),
    put(
        "/v1/txn", SERVICE_READ, [_row("Service", "get", {"ID": "~-svc", "Service": "~-svc"}, Node="~-node")]
    ),
    put("/v1/txn", SERVICE_WRITE, [_row("Service", "set", NEXT, Node="~-node")]),
    put(
        "/v1/txn", f"service:write amber-svc & {SERVICE_WRITE}", [_row("Service", "set", OURS, Node="~-node")]
    ),
    put(
        "/v1/txn",
        f"{NODE_WRITE} | {SERVICE_WRITE}",
        [_row("Service", "delete", {"ID": "~-svc", "Service": "~-svc"}, Node="~-node")],
    ),
    put("/v1/txn", SERVICE_WRITE, [_row("Check", "set", CHECK)]),
    put("/v1/txn", SERVICE_READ, [_row("Check", "get", CHECK)]),
    put(  # claims a foreign service under its own name
        "/v1/txn",
        f"{SERVICE_WRITE} & {SERVICE_READ}",
        [_row("Service", "get", OURS, Node="~-node"), _row("Check", "set", CHECK)],
    ),
)


def _entry(kind: str, name: str, **fields: Any) -> dict[str, Any]:
    return {"Kind": kind, "Name": name, **fields}


BOTH = f"service:write amber-new & {SERVICE_READ}"

MESH = (
    put("/v1/config", SERVICE_WRITE, _entry("service-defaults", "~-svc", Protocol="http2")),
    put("/v1/config", "mesh:write", _entry("proxy-defaults", "global")),
    put("/v1/config", "mesh:write", _entry("mesh", "mesh")),
    put(
        "/v1/config",
        "intention:write ~-svc",
        _entry("service-intentions", "~-svc", Sources=[{"Name": "*", "Action": "allow"}]),
    ),
    put("/v1/config", BOTH, _entry("service-resolver", "amber-new", Redirect={"Service": "~-svc"})),
    put("/v1/config", BOTH, _entry("service-resolver", "amber-new", Failover={"*": {"Service": "~-svc"}})),
    get("/v1/config/service-defaults"),
    get('/v1/config/service-defaults?filter=Name=="~-svc"'),
    get("/v1/config/service-intentions"),
    get("/v1/config/jwt-provider"),
    get("/v1/config/exported-services", whole="mesh:read"),
    get("/v1/config/service-canary/~-svc", SERVICE_READ),
    get("/v1/config/service-intentions/~-svc", "intention:read ~-svc"),
    get("/v1/config/jwt-provider/~-idp", "mesh:read"),
    delete("/v1/config/mesh/mesh", "mesh:write"),
    delete("/v1/config/service-defaults/~-svc", SERVICE_WRITE),
    delete("/v1/config/service-intentions/~-svc", "intention:write ~-svc"),
    get("/v1/connect/ca/configuration", "operator:read"),
    get("/v1/impact/leaf-ttl/1m", "operator:read"),
    put(
        "/v1/connect/ca/configuration",
        "operator:write",
        {"Provider": "consul", "Config": {"LeafCertTTL": "48h"}},
    ),
    post("/v1/connect/ca/csr", "operator:write"),
    put("/v1/connect/ca/chain", "operator:write", {"Certificates": "none"}, status=400),
    delete("/v1/connect/ca/chain", "operator:write"),
    get("/v1/connect/ca/roots", OPEN),
    get("/v1/connect/intentions"),
    get('/v1/connect/intentions?filter=DestinationName=="~-svc"'),
    post(
        "/v1/connect/intentions",
        "intention:write ~-svc",
        {"SourceName": "*", "DestinationName": "~-svc", "Action": "allow"},
    ),
    get("/v1/connect/intentions/<~-intention>", "intention:read ~-svc"),
    put("/v1/connect/intentions/<~-intention>", "intention:write ~-svc", {"Action": "allow"}),
    delete("/v1/connect/intentions/<~-intention>", "intention:write ~-svc"),
    get(f"/v1/connect/intentions/check?{PAIR}", SERVICE_READ),
    get(f"/v1/connect/intentions/exact?{PAIR}", "intention:read ~-svc"),
    put(f"/v1/connect/intentions/exact?{PAIR}", "intention:write ~-svc", {"Action": "allow"}),
    delete(f"/v1/connect/intentions/exact?{PAIR}", "intention:write ~-svc"),
    get("/v1/connect/intentions/match?by=destination&name=~-svc", "intention:read ~-svc"),
    get("/v1/connect/intentions/match?by=destination&name=*", "intention:read ?"),
    put("/v1/connect/intentions/exact?source=~-svc&destination=*", "intention:write *", {"Action": "allow"}),
    get("/v1/connect/intentions/match?by=source&name=~-caller", "intention:read ~-caller"),
    get("/v1/discovery-chain/~-svc", SERVICE_READ),
    post("/v1/discovery-chain/~-svc", SERVICE_READ, {"OverrideProtocol": "http"}),
    get("/v1/exported-services", "mesh:read", whole="mesh:read"),
    get("/v1/imported-services", "mesh:read"),
    get("/v1/internal/ui/config-text/service-defaults/~-svc", SERVICE_READ),
    get("/v1/internal/ui/deletion?kind=service-defaults&name=~-svc", SERVICE_WRITE),
    get("/v1/mesh/changes"),
    get("/v1/mesh/change/<~-change>", SERVICE_READ),
    put("/v1/mesh/undo/<~-change>", SERVICE_WRITE),
    get("/v1/mesh/ignored"),
    get("/v1/mesh/certificates", "mesh:read"),
    put("/v1/mesh/certificate/renew/none", "mesh:write", status=404),
    get("/v1/mesh/entries", whole="mesh:read"),
    get("/v1/mesh/learned-intentions?service=~-svc", "service:read * & intention:read ~-svc"),
    *(
        ask(
            f"/v1/mesh/{verb}",
            needs.replace("write", access),
            {"Entries": [entry], "Owner": "team", "Prune": True},
        )
        for ask, verb, access in ((post, "plan", "read"), (put, "apply", "write"))
        for needs, entry in (
            (SERVICE_WRITE, _entry("service-defaults", "~-svc", Protocol="http2")),
            (BOTH, _entry("service-resolver", "amber-new", Redirect={"Service": "~-svc"})),
            ("mesh:write", _entry("mesh", "mesh")),
            ("intention:write ~-svc", _entry("default-intention", "~-svc", Action="audit")),
        )
    ),
    get("/v1/mesh/canaries"),
    get("/v1/mesh/canaries?service=~-svc"),
    put("/v1/mesh/canary/pause/~-svc", SERVICE_WRITE),
    put("/v1/mesh/canary/abort/~-svc", SERVICE_WRITE),
    put("/v1/mesh/canary/promote/~-svc", SERVICE_WRITE, status=0),
    put("/v1/mesh/canary/rollback/~-svc", SERVICE_WRITE, status=0),
    put("/v1/mesh/canary/resume/~-svc", SERVICE_WRITE, status=409),
    put("/v1/mesh/chaos/experiment", SERVICE_WRITE, {"Name": "~-new", "Service": "~-svc", **FAULT}),
    put(
        "/v1/mesh/chaos/experiment",
        f"service:write amber-svc & {SERVICE_READ}",
        {"Name": "amber-new", "Service": "amber-svc", "StopIf": ["~-svc error-rate>9%"], **FAULT},
    ),
    get("/v1/mesh/chaos/experiments", "service:read ?"),
    delete("/v1/mesh/chaos/experiment/~-exp", SERVICE_WRITE),
    delete("/v1/mesh/chaos/experiments", "service:write ?"),
    get("/v1/mesh/dead-ends", "service:read ?"),
    get("/v1/mesh/unrouted/~-svc", SERVICE_READ),
    get("/v1/impact/instances?id=~-here", SERVICE_READ),
    get("/v1/mesh/graph", "service:read ?"),
    get("/v1/mesh/graph?service=~-svc", "service:read ?"),
    get("/v1/mesh/history", "service:read ?"),
    get("/v1/mesh/history?service=~-svc", SERVICE_READ),
    get("/v1/mesh/service/~-svc", SERVICE_READ),
    get("/v1/mesh/picture?idle", "service:read ?"),
    get("/v1/mesh/picture?focus=~-svc", "service:read ?"),
    get("/v1/mesh/intention-preview?source=*&destination=~-svc&action=deny", "intention:read ~-svc"),
    get("/v1/mesh/remaining-access?source=*&destination=~-svc", "intention:read ~-svc"),
    get("/v1/mesh/enforcement?service=~-svc", f"{SERVICE_READ} | intention:read ~-svc | {CLUSTER_WIDE}"),
    get("/v1/mesh/enforcement?revocations", f"service:write ? | intention:write ? | {CLUSTER_WIDE}"),
    get("/v1/mesh/enforcement?tokens", CLUSTER_WIDE),
    get("/v1/mesh/proxies", "service:read ?"),
    get("/v1/mesh/proxies?service=~-svc", "service:read ?"),
    get("/v1/mesh/proxy/~-svc", f"{SERVICE_WRITE} | operator:read & {SERVICE_READ}"),
    post(
        "/v1/mesh/explain",
        f"{SERVICE_WRITE} | operator:read & {SERVICE_READ}",
        {"Source": "~-svc", "Destination": "absent"},
        status=400,
    ),
    get("/v1/mesh/scrape-targets", "service:read * & node:read *"),
    get("/v1/mesh/tap/~-svc?seconds=0.001", f"{SERVICE_WRITE} | operator:write"),
)

OPERATOR = (
    get("/", OPEN),
    get("/v1/openapi.json", OPEN),
    get("/v1/status/leader", OPEN),
    get("/v1/status/peers", OPEN),
    put("/v1/agent/force-leave/~-node", "operator:write"),
    get("/v1/operator/agents", "operator:read", whole="operator:read"),
    get("/v1/operator/machines", "operator:read", whole="operator:read"),
    put("/v1/operator/machine/~-vm", "acl:write", {"Add": ["~-listed"]}),
    delete("/v1/operator/agent/~-vm", "operator:write | membership:=write ~-vm"),
    get("/v1/operator/autopilot/configuration", "operator:read"),
    put("/v1/operator/autopilot/configuration", "operator:write", {"MinQuorum": 3}),
    get("/v1/operator/autopilot/health", "operator:read"),
    get("/v1/operator/autopilot/state", "operator:read"),
    get("/v1/operator/keyring", "keyring:read", status=400),
    post("/v1/operator/keyring", "keyring:write", {"Key": "new"}, status=400),
    put("/v1/operator/keyring", "keyring:write", {"Key": "new"}, status=400),
    delete("/v1/operator/keyring", "keyring:write", status=400),
    get("/v1/operator/raft/configuration", "operator:read"),
    delete("/v1/operator/raft/peer?id=nobody", "operator:write", status=0),
    post("/v1/operator/raft/transfer-leader", "operator:write", status=0),
    put("/v1/operator/raft/transfer-leader", "operator:write", status=0),
    get("/v1/operator/usage", "operator:read", whole="operator:read"),
)

_TEMPLATES = (*OPERATOR, *ACL, *AGENT, *CATALOG, *ROWS, *TXN, *MESH)


def requests(ids: Mapping[str, Any], *colours: str) -> Iterator[Ask]:
    """Each about each colour; those that name none once."""
    for ask in _TEMPLATES:
        seen: list[Ask] = []
        for colour in colours:
            if (one := ask.about(colour, ids)) not in seen:
                seen.append(one)
        yield from seen
