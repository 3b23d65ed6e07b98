"""Writes docs/reference/consul-api.md from the route table: `make pages`.

Whether an endpoint is served is asked of the table; what is missing of one that is served is the typed table
of notes below. A tidy test runs the same code and compares.
"""

from pathlib import Path
from typing import NamedTuple

from registry.api.http.errors import MethodNotAllowed, NotFound
from registry.api.http.route import Route
from registry.api.operator.routes import ENROLMENT_ROUTES
from registry.api.route_table import RouteTable
from registry.api.routes import ROUTES
from tools.pages.consul_differences import REASONS as DIFFERENCES

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "docs" / "reference" / "consul-api.md"

INTRO = """\
# Compatibility with Consul's HTTP API

Consul's clients work unchanged with the endpoints that Weft serves. `make pages`
generates this page from the route table and the [known differences](#differences-from-consul).

- The tenancy parameters `ns`, `partition` and `sameness-group` must be empty or `default`.
- `?filter=` takes Consul's expressions. Regular expressions use RE2.
- `?near` sorts by the coordinates that clients report to `/v1/coordinate/update`. Neither it nor a prepared
  query's `Near` supports `_ip`.
- Servers treat `?cached` as a plain read.
- `PUT /v1/catalog/register?credential` also creates the instance's credential.
- `/v1/agent/self` names the version of Consul whose API is served. `Config.WeftVersion` is Weft's own.
- Catalog and health find services and nodes in any letter case. Unlike in Consul, `web` and `Web` stay two
  services where both are registered, and names in the mesh must match exactly.
- The name of a node is printable ASCII without spaces and slashes.
- A [transparent proxy](../guides/transparent-proxy.md) catches only outbound calls.
- [Several ports](../guides/ports.md) also work across peers and at gateways.
- `/v1/imported-services` is an object, as the Go client decodes it.
- Config entries show `CookieConfig.TTL`, `Interval` and `BaseEjectionTime` of a `PassiveHealthCheck`, and the
  durations of a JWT provider as nanoseconds. Other durations are text.
- `proxy-defaults` needs `mesh:read`, or `service:write` on any service. Consul lets everybody read it.
- A check of `:80`, `0.0.0.0` or `[::]` means loopback only if it was registered on that machine.
- The `consul` program works with Weft, and so does [`weft consul`](consul-command.md) in its place.
  `consul snapshot` saves and restores Weft's archives, and version 1.7.3 inspects them. Neither product
  restores the other's. Never give Weft's archive to a Consul server: version 1.7.3 crashes on it.
- `python -m registry.compat` stands in for the program `consul` in test harnesses. Each process is a cluster
  of its own: without gossip they cannot join each other. It takes
  [Consul's keys for listeners](../operating/containers.md#consuls-keys).

## At an agent

- A registration reaches the servers shortly after the response. Requests through that agent see it at once.
- A session at an agent that has not joined has no `serfHealth` check. Its TTL and other checks still apply.
- SIGTERM does not make an agent leave, as with Consul's `leave_on_terminate = false`. Its sessions are
  invalidated about 15 s later, unless it returns. `/v1/agent/leave` invalidates them at once.
- An agent applies an event's service and tag filters when it first lists the event, and a server at every
  list. Consul applies them when the event arrives. An agent also lists events from before its start.

## Blocking queries

| Read | Its index | A waiting query returns when |
|---|---|---|
| a key, or a prefix with keys | that of those keys | one of them changes |
| an absent key | that of all keys | the key appears, as in later versions of Consul |
| an absent prefix | that of all keys | a key changes in the nearest directory that has keys |
| policies, roles, tokens, auth methods, binding rules | that of all ACLs | its response changes |

A query returns at once if its `index` is already below the read's. Spring Cloud relies on this and on the
third row, because it watches its prefixes in turn.

## Endpoints

Weft serves the endpoints of the [HTTP API](http-api.md) in full, unless this table says otherwise. The table
also has Consul's internal endpoints, which that reference omits.

| Endpoint | Served | Notes |
|---|---|---|
"""

DIFFERENCES_INTRO = """
## Differences from Consul

`tests/interop/test_consul_differential.py` sends the same HTTP requests, DNS questions and commands to Consul
1.7.3 and to Weft, at a server and through an agent. It fails on a difference that these tables lack, and on
one that is gone. Weft also shows the fields of later versions.

The test runs with ACLs, and it leaves out what depends on timing. So these differences are not in the tables:

- Without ACLs, Consul 1.7.3 answers 200 to deregistering an unknown service or check. Weft answers 404, as
  later versions do.
- The output of a check is in Weft's own words, and so is the body of a redirect. An alias check also follows
  the node's own checks, which count for the service anyway.
- A check that is registered again keeps its output with its status. Consul empties the output.
- `agent/members?wan=1` lists this cluster's servers, because there is no WAN pool.
- Each service in a discovery chain takes its protocol from `proxy-defaults` unless it has its own. Consul
  1.7.3 refuses some such chains.
- Large DNS answers are [cut differently](dns.md#differences-from-consul).
- DNS gives the owner of a CNAME in lower case.
- A session with `"Checks": null` has `serfHealth`. Consul 1.7.3 gives it no checks.
- `consul info` at an agent shows neither the leader nor the cluster's index.
- A client that reads less than 4 KiB/s, or pauses for a minute, [loses its connection](limits.md).
"""


ACCESS = """
## Access control

The rules of policies and their precedence are Consul's. The default policy `allow` covers less:

| Without a matching rule | Consul's `allow` | Weft's `allow` |
|---|---|---|
| ACLs, snapshots, join tokens | nothing | nothing |
| `peering` | read, write | read |
| `operator` and `keyring` | read, write | read |
| `PUT /v1/agent/token/:type` | allowed | refused |
| all else | allowed | allowed |

The excluded rights could rotate the CA, remove servers, or replace the token that restricts a caller. A
policy can grant them with `operator = "write"` or `write` on the agent.

A token in `--management-token-file` disables the ACL bootstrap, like Consul's `initial_management`. An
operator can [reset the bootstrap](../operating/backup-and-recovery.md#recover-a-lost-management-token).

The API does not accept placeholders such as `<hidden>` as secrets.

The legacy endpoints, such as `/v1/acl/create`, are absent, as in Consul 1.11 and later.
"""


class Group(NamedTuple):
    """Endpoints of one chapter: `METHOD[,METHOD] path` each."""

    title: str
    endpoints: tuple[str, ...]


GROUPS = (
    Group(
        "Catalog and health",
        (
            "GET /v1/catalog/connect/:service",
            "GET /v1/catalog/datacenters",
            "PUT /v1/catalog/deregister",
            "GET /v1/catalog/gateway-services/:gateway",
            "GET /v1/catalog/node-services/:node",
            "GET /v1/catalog/node/:node",
            "GET /v1/catalog/nodes",
            "PUT /v1/catalog/register",
            "GET /v1/catalog/service/:service",
            "GET /v1/catalog/services",
            "GET /v1/health/checks/:service",
            "GET /v1/health/connect/:service",
            "GET /v1/health/ingress/:service",
            "GET /v1/health/node/:node",
            "GET /v1/health/service/:service",
            "GET /v1/health/state/:state",
            "GET /v1/status/leader",
            "GET /v1/status/peers",
        ),
    ),
    Group(
        "Agent",
        (
            "PUT /v1/agent/check/deregister/:id",
            "PUT /v1/agent/check/fail/:id",
            "PUT /v1/agent/check/pass/:id",
            "PUT /v1/agent/check/register",
            "PUT /v1/agent/check/update/:id",
            "PUT /v1/agent/check/warn/:id",
            "GET /v1/agent/checks",
            "POST /v1/agent/connect/authorize",
            "GET /v1/agent/connect/ca/leaf/:service",
            "GET /v1/agent/connect/ca/roots",
            "PUT /v1/agent/force-leave/:node",
            "GET /v1/agent/health/service/id/:id",
            "GET /v1/agent/health/service/name/:name",
            "GET /v1/agent/host",
            "PUT /v1/agent/join/:address",
            "PUT /v1/agent/leave",
            "PUT /v1/agent/maintenance",
            "GET /v1/agent/members",
            "GET /v1/agent/metrics",
            "GET /v1/agent/metrics/stream",
            "GET /v1/agent/monitor",
            "PUT /v1/agent/reload",
            "GET /v1/agent/self",
            "PUT /v1/agent/service/deregister/:id",
            "PUT /v1/agent/service/maintenance/:id",
            "PUT /v1/agent/service/register",
            "GET /v1/agent/service/:id",
            "GET /v1/agent/services",
            "PUT /v1/agent/token/:type",
            "GET /v1/agent/version",
        ),
    ),
    Group(
        "Keys, sessions, transactions, queries, events, coordinates",
        (
            "GET,PUT,DELETE /v1/kv/:key",
            "PUT /v1/session/create",
            "PUT /v1/session/destroy/:id",
            "GET /v1/session/info/:id",
            "GET /v1/session/list",
            "GET /v1/session/node/:node",
            "PUT /v1/session/renew/:id",
            "PUT /v1/txn",
            "GET,POST /v1/query",
            "GET,PUT,DELETE /v1/query/:id",
            "GET /v1/query/:id/execute",
            "GET /v1/query/:id/explain",
            "PUT /v1/event/fire/:name",
            "GET /v1/event/list",
            "GET /v1/coordinate/datacenters",
            "GET /v1/coordinate/node/:node",
            "GET /v1/coordinate/nodes",
            "PUT /v1/coordinate/update",
        ),
    ),
    Group(
        "Mesh",
        (
            "PUT /v1/config",
            "GET,DELETE /v1/config/:kind",
            "GET,PUT /v1/connect/ca/configuration",
            "GET /v1/connect/ca/roots",
            "GET,POST /v1/connect/intentions",
            "GET,PUT,DELETE /v1/connect/intentions/:id",
            "GET /v1/connect/intentions/check",
            "GET,PUT,DELETE /v1/connect/intentions/exact",
            "GET /v1/connect/intentions/match",
            "GET,POST /v1/discovery-chain/:service",
            "GET /v1/exported-services",
            "GET /v1/imported-services",
            "POST /v1/peering/establish",
            "POST /v1/peering/token",
            "GET,DELETE /v1/peering/:name",
            "GET /v1/peerings",
        ),
    ),
    Group(
        "Access control",
        (
            "PUT /v1/acl/auth-method",
            "GET,PUT,DELETE /v1/acl/auth-method/:name",
            "GET /v1/acl/auth-methods",
            "PUT /v1/acl/binding-rule",
            "GET,PUT,DELETE /v1/acl/binding-rule/:id",
            "GET /v1/acl/binding-rules",
            "PUT /v1/acl/bootstrap",
            "POST /v1/acl/login",
            "POST /v1/acl/logout",
            "POST /v1/acl/oidc/auth-url",
            "POST /v1/acl/oidc/callback",
            "GET /v1/acl/policies",
            "PUT /v1/acl/policy",
            "GET,PUT,DELETE /v1/acl/policy/:id",
            "GET /v1/acl/policy/name/:name",
            "GET /v1/acl/replication",
            "PUT /v1/acl/role",
            "GET,PUT,DELETE /v1/acl/role/:id",
            "GET /v1/acl/role/name/:name",
            "GET /v1/acl/roles",
            "GET /v1/acl/templated-policies",
            "GET /v1/acl/templated-policy/name/:name",
            "POST /v1/acl/templated-policy/preview/:name",
            "PUT /v1/acl/token",
            "GET,PUT,DELETE /v1/acl/token/:accessor",
            "PUT /v1/acl/token/:accessor/clone",
            "GET /v1/acl/token/self",
            "GET /v1/acl/tokens",
            "POST /v1/internal/acl/authorize",
        ),
    ),
    Group(
        "Operator",
        (
            "GET,PUT /v1/operator/autopilot/configuration",
            "GET /v1/operator/autopilot/health",
            "GET /v1/operator/autopilot/state",
            "GET,POST,PUT,DELETE /v1/operator/keyring",
            "GET /v1/operator/raft/configuration",
            "DELETE /v1/operator/raft/peer",
            "POST /v1/operator/raft/transfer-leader",
            "GET /v1/operator/usage",
            "GET /v1/operator/utilization",
            "GET,PUT /v1/snapshot",
            "GET /v1/internal/federation-states",
            "PUT /v1/internal/service-virtual-ip",
            "GET /v1/internal/ui/catalog-overview",
            "GET /v1/internal/ui/metrics-proxy/:path",
            "GET /v1/internal/ui/node/:node",
            "GET /v1/internal/ui/nodes",
            "GET /v1/internal/ui/services",
            "GET /v1/internal/ui/service-topology/:service",
            "GET /debug/pprof/",
        ),
    ),
)

NOTES: dict[str, str] = {
    "/v1/acl/oidc/auth-url": "always with PKCE; no `OIDCClientAssertion`",
    "/v1/agent/check/register": "no Docker checks; scripts where `--enable-script-checks` allows them",
    "/v1/agent/force-leave/:node": "a silent agent's node; servers: `weft operator raft remove-peer`",
    "/v1/agent/join/:address": "there is no gossip: succeeds for a member's address, otherwise 400",
    "/v1/agent/leave": "stops the process: a server stays a member, an agent deregisters its node",
    "/v1/agent/monitor": "what the process logs (`--log-level`); `seconds` bounds it",
    "/v1/agent/host": "memory, processors, host and root disk only",
    "/v1/agent/members": "servers, and agents that have joined; there is no gossip",
    "/v1/agent/metrics": "gauges of the log and the catalog",
    "/v1/agent/reload": "definition files; other settings are read at the start",
    "/v1/agent/token/:type": "servers keep `default` in memory; agents keep `agent`, `default`, `dns`, "
    "`config_file_service_registration` on disk",
    "/v1/agent/self": "`DebugConfig` has only the node's names and listeners; `GRPCPort` is the xDS port",
    "/v1/catalog/datacenters": "this datacenter only",
    "/v1/coordinate/nodes": "only those that clients report: Weft measures nothing itself",
    "/v1/query": "`Failover` reaches peers, but no other datacenter",
    "/v1/internal/ui/service-topology/:service": "as proxies register it; calls: `/v1/mesh/graph`",
    "/v1/internal/ui/nodes": "without imported nodes",
    "/v1/internal/ui/services": "without imported services",
    "/v1/operator/keyring": "always 400: servers use certificates, not a gossip key",
    "/v1/connect/intentions/:id": "names of source and destination cannot be changed",
}
"""Served, and what is missing of it. Whatever is not here is meant to be whole."""

REASONS: dict[str, str] = {
    "/debug/pprof/": "a profile of Go's runtime",
    "/v1/operator/utilization": "Enterprise only in Consul",
}
"""Not served, and what to do instead."""


class Row(NamedTuple):
    methods: str
    path: str
    served: str
    note: str


def rows(group: Group) -> list[Row]:
    """One for each path, or two if only some of its methods are served."""
    found = []
    for line in group.endpoints:
        methods, path = line.split(" ")
        served = [method for method in methods.split(",") if route_of(method, path)]
        absent = [method for method in methods.split(",") if method not in served]
        if served:
            found.append(
                Row(", ".join(served), path, "partial" if path in NOTES else "yes", NOTES.get(path, ""))
            )
        if absent:
            found.append(Row(", ".join(absent), path, "no", REASONS.get(path, "")))
    return found


def route_of(method: str, path: str) -> Route | None:
    """The route that serves an endpoint, if it was made for it: not one whose name merely swallows it."""
    sample = "/".join("x" if part.startswith(":") else part for part in path.split("/"))
    try:
        route, _ = RouteTable(ROUTES).route(method, sample)
    except NotFound, MethodNotAllowed:
        return None
    return route if _swallows_nothing(route.path, path) else None


SUB_PATHS = {"/v1/acl/token/:accessor/clone", "/v1/query/:id/execute", "/v1/query/:id/explain"}
"""The last word belongs to the name in the route's path, and its handler tells."""


def _swallows_nothing(served: str, path: str) -> bool:
    return path in SUB_PATHS or served.partition(":")[0] == path.partition(":")[0]


def unlisted() -> list[str]:
    """Routes of Consul's paths that no group names; ours (`/`, the document, `/v1/mesh`) are not Consul's."""
    ours = {"/", "/v1/internal/dns", "/v1/openapi.json", "/v1/operator/raft/transfer-leader"}
    ours |= {route.path for route in ROUTES if route.path.startswith(("/v1/mesh/", "/v1/impact/"))}
    ours |= {"/v1/agent/metrics/sidecar", "/v1/agent/condition", "/v1/agent/machine", "/v1/operator/backup"}
    ours |= {route.path for route in ROUTES if route.path.startswith(("/v1/internal/ui/", "/v1/ui-session"))}
    ours |= {"/v1/agent/metrics/application", "/v1/connect/ca/chain", "/v1/connect/ca/csr"}
    ours |= {own_route.path for own_route in ENROLMENT_ROUTES}
    ours |= {
        f"/v1/acl/{suffix}"
        for suffix in ("block/:accessor", "export/:peer", "holdings", "import/:peer", "peers")
    }
    ours |= {"/v1/acl/oidc/device-auth", "/v1/acl/oidc/device-token"}
    listed = {
        route.path
        for group in GROUPS
        for line in group.endpoints
        for method in line.split(" ")[0].split(",")
        if (route := route_of(method, line.split(" ")[1]))
    }
    return sorted({route.path for route in ROUTES} - listed - ours)


def needs_mention(row: Row) -> bool:
    """Whether the page lists an endpoint: it is not served in full, or the HTTP API's pages omit it."""
    return row.served != "yes" or row.path.startswith("/v1/internal/")


def page() -> str:
    """The whole page."""
    parts = [INTRO]
    for group in GROUPS:
        parts.extend(
            f"| {row.methods} `{row.path}` | {row.served} | {row.note} |\n"
            for row in rows(group)
            if needs_mention(row)
        )
    parts.append(ACCESS)
    parts.append(DIFFERENCES_INTRO)
    for title, why, known in DIFFERENCES:
        parts.append(f"\n### {title}\n\n{why}\n\n| What | Consul 1.7.3 | Weft |\n|---|---|---|\n")
        parts.extend(
            f"| {difference.subject} | {difference.consul} | {difference.weft} |\n" for difference in known
        )
    return "".join(parts)
