"""Which steps send each writing route of the HTTP API, and why no step sends the others.

A run fails if a server or an agent gets a write that no step so far declares here. A long search names
the declared routes that it never saw. test_routes.py compares these tables with the API.
"""

from collections.abc import Callable, Iterable


def _routes(*rows: str) -> set[str]:
    """Each row is one or more methods, and a path."""
    return {f"{method} {path}" for *methods, path in map(str.split, rows) for method in methods}


# Any run may send these, for they build the mesh, or its processes and clients send them unasked.
ALWAYS = _routes(
    "PUT /v1/agent/check/fail/:id",
    "PUT /v1/agent/check/pass/:id",
    "PUT /v1/agent/check/warn/:id",
    "PUT /v1/agent/service/deregister/:id",
    "PUT /v1/agent/service/maintenance/:id",
    "PUT /v1/agent/service/register",
    "PUT /v1/catalog/deregister",
    "PUT /v1/catalog/register",
    "PUT /v1/config",
    "PUT /v1/connect/intentions/exact",
    "PUT /v1/join",
    "PUT /v1/join-token",
    "PUT /v1/join/again",
    "PUT /v1/kv/:key",
    "PUT /v1/operator/machine/:node",
    "POST /v1/internal/acl/authorize",
)

# By kinds of steps. A row may name several.
SENT_BY = {
    "add-server replace-server lose-server lose-the-majority": _routes("PUT /v1/join/server"),
    "remove-server replace-server lose-server": _routes("DELETE /v1/operator/raft/peer"),
    "transfer-leader": _routes("POST /v1/operator/raft/transfer-leader"),
    "back-up-or-restore lose-the-majority": _routes("PUT /v1/operator/backup", "PUT /v1/snapshot"),
    "rotate-secret": _routes(
        "PUT /v1/connect/ca/configuration",
        "POST /v1/operator/rotate-key",
        "POST /v1/operator/rotate-management-token",
    ),
    "rotate-server-root": _routes(
        "POST /v1/operator/rotate-server-root", "POST /v1/operator/retire-server-root"
    ),
    "leave remove-machine reused-address": _routes("DELETE /v1/operator/agent/:node"),
    "outlive-token delete-token move-to-lists register-from-elsewhere replace-token": _routes(
        "PUT /v1/acl/token", "DELETE /v1/acl/token/:accessor"
    ),
    "outlive-token register-from-elsewhere": _routes(
        "PUT /v1/acl/auth-method", "PUT /v1/acl/binding-rule", "POST /v1/acl/login", "POST /v1/acl/logout"
    ),
    "outlive-token": _routes("POST /v1/operator/rotate-management-token"),
    "move-to-lists": _routes("PUT /v1/acl/policy"),
    "leave": _routes("PUT /v1/agent/leave"),
    "maintain-node reused-address": _routes("PUT /v1/agent/maintenance"),
    "allow-or-deny": _routes("DELETE /v1/connect/intentions/exact"),
    "grant-and-withdraw": _routes(
        "PUT /v1/acl/policy",
        "PUT DELETE /v1/acl/policy/:id",
        "PUT /v1/acl/role",
        "DELETE /v1/acl/role/:id",
        "PUT /v1/acl/token",
        "PUT DELETE /v1/acl/token/:accessor",
    ),
    "revoke": _routes("PUT /v1/acl/token", "DELETE /v1/acl/token/:accessor"),
    "apply-with-watch canary version-canary route-testers release-beside-lost-machine": _routes(
        "DELETE /v1/config/:kind"
    ),
    "version-canary": _routes("PUT /v1/mesh/canary/rollback/:service"),
    "apply-with-watch": _routes("PUT /v1/mesh/apply", "POST /v1/mesh/plan", "PUT /v1/mesh/undo/:number"),
    "canary": _routes(
        "PUT /v1/mesh/canary/abort/:service",
        "PUT /v1/mesh/canary/promote/:service",
        "PUT /v1/mesh/canary/rollback/:service",
    ),
    "release-beside-lost-machine": _routes(
        "PUT /v1/mesh/apply", "POST /v1/mesh/plan", "PUT /v1/mesh/canary/rollback/:service"
    ),
    "experiment": _routes("PUT /v1/mesh/chaos/experiment", "DELETE /v1/mesh/chaos/experiment/:name"),
    "peer-or-unpeer export-or-unexport allow-or-deny-peer restart-gateway": _routes(
        "PUT /v1/acl/policy",
        "PUT /v1/acl/token",
        "DELETE /v1/acl/token/:accessor",
        "POST /v1/peering/establish",
        "POST /v1/peering/token",
    ),
    "peer-or-unpeer": _routes("DELETE /v1/peering/:name"),
    "lock": _routes(
        "PUT /v1/session/create", "PUT /v1/session/destroy/:session", "PUT /v1/session/renew/:session"
    ),
    "transact": _routes("PUT /v1/txn"),
}

# By reason.
LEFT_OUT = {
    "They change nothing.": _routes(
        "POST /v1/acl/templated-policy/preview/:name",
        "POST /v1/agent/connect/authorize",
        "PUT /v1/agent/join/:address",
        "POST /v1/internal/ui/config-validate",
        "PUT POST DELETE /v1/operator/keyring",
    ),
    "A step makes the same change through another route.": _routes(
        "PUT /v1/agent/check/update/:id",
        "POST /v1/connect/intentions",
        "PUT DELETE /v1/connect/intentions/:id",
        "DELETE /v1/mesh/chaos/experiments",
        "PUT /v1/operator/raft/transfer-leader",
    ),
    "The simulated clusters start with a management token.": _routes("PUT /v1/acl/bootstrap"),
    "The simulator has no identity provider and no browser.": _routes(
        "POST /v1/acl/oidc/auth-url",
        "POST /v1/acl/oidc/callback",
        "POST /v1/acl/oidc/device-auth",
        "POST /v1/acl/oidc/device-token",
        "POST DELETE /v1/ui-session",
    ),
    "The simulator has no company's CA and no public authority.": _routes(
        "PUT DELETE /v1/connect/ca/chain", "POST /v1/connect/ca/csr", "PUT /v1/mesh/certificate/renew/:name"
    ),
    "No simulated client reads what they store, so no invariant could judge them.": _routes(
        "PUT /v1/coordinate/update", "PUT /v1/event/fire/:name", "POST /v1/query", "PUT DELETE /v1/query/:id"
    ),
    "The simulated peers share no roles.": _routes(
        "PUT DELETE /v1/acl/block/:accessor",
        "PUT DELETE /v1/acl/export/:peer",
        "PUT DELETE /v1/acl/import/:peer",
    ),
    "They would fit, but have no step yet.": _routes(
        "PUT DELETE /v1/acl/auth-method/:name",
        "PUT DELETE /v1/acl/binding-rule/:id",
        "PUT /v1/acl/role/:id",
        "PUT /v1/agent/check/deregister/:id",
        "PUT /v1/agent/check/register",
        "PUT /v1/agent/force-leave/:node",
        "PUT /v1/agent/reload",
        "PUT /v1/agent/token/:type",
        "DELETE /v1/join-token/:id",
        "DELETE /v1/kv/:key",
        "PUT /v1/mesh/canary/pause/:service",
        "PUT /v1/mesh/canary/resume/:service",
        "PUT /v1/operator/autopilot/configuration",
    ),
}


def declared_by(kinds: Iterable[str]) -> set[str]:
    kinds = set(kinds)
    return ALWAYS.union(*(routes for names, routes in SENT_BY.items() if kinds.intersection(names.split())))


def watch_writes(on_write: Callable[[str], None]) -> None:
    """`on_write` gets the route of each write that a server or an agent takes from now on."""
    from registry.api.route_table import RouteTable

    def find_and_tell(table: RouteTable, method: str, path: str, find=RouteTable.route):
        route, name = find(table, method, path)
        if route.is_write:
            on_write(f"{route.method} {route.path}")
        return route, name

    RouteTable.route = find_and_tell
