"""The table of all routes. The responses 404, 405 and OPTIONS derive from it.

A final `:name` matches the rest of the path, including slashes, which check and service ids may contain.
"""

import re
from collections.abc import Mapping

from weft.kernel.codes import Code

from ..filter import rows
from . import impact, openapi
from .acl import routes as acl
from .agent import routes as agent_routes
from .catalog import coordinate, health, listings, prepared_query
from .catalog import write as catalog_write
from .changes import routes as change_routes
from .connect import (
    ca_configuration,
    certificates,
    config,
    discovery_chain,
    exports,
    external_ca,
    gateways,
    intentions,
    intentions_by_id,
    peering,
)
from .http.errors import MethodNotAllowed, NotFound
from .http.permission import (
    IN_HANDLER,
    KEYRING_READ,
    KEYRING_WRITE,
    OPEN,
    OPERATOR_READ,
    OPERATOR_WRITE,
    PER_ROW,
    SERVICE_READ,
    SERVICE_WRITE,
)
from .http.route import (
    PeerScope,
    Requires,
    Route,
    at_leader,
    cached,
    diagnostic,
    filterable,
    get_route,
    read,
    returns_secrets,
    with_meta,
    write,
)
from .kv import event, keys, session, txn
from .mesh import routes as mesh_routes
from .operator import autopilot, enrolment, rejoining, servers, snapshot, status, usage
from .ui import routes as ui

WITHOUT_V1 = "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n"
UNKNOWN = "Invalid URL path: not a recognized HTTP API endpoint\n"


ROUTES: tuple[Route, ...] = (
    get_route("/", status.index_page, OPEN),
    *acl.ROUTES,
    *catalog_write.ROUTES,
    *intentions.ROUTES,
    *intentions_by_id.ROUTES,
    *agent_routes.ROUTES,
    *change_routes.ROUTES,
    *impact.ROUTES,
    *mesh_routes.ROUTES,
    *enrolment.ROUTES,
    *rejoining.ROUTES,
    *peering.ROUTES,
    *exports.ROUTES,
    *snapshot.ROUTES,
    *ui.ROUTES,
    *keys.ROUTES,
    *txn.ROUTES,
    *session.ROUTES,
    *event.ROUTES,
    returns_secrets(
        at_leader(get_route("/v1/agent/connect/ca/leaf/:service", certificates.get_leaf, SERVICE_WRITE))
    ),
    read("/v1/agent/connect/ca/roots", certificates.get_roots, OPEN),
    diagnostic(filterable(rows.MEMBER, get_route("/v1/agent/members", servers.list_members, PER_ROW))),
    cached(
        read("/v1/catalog/connect/:service", listings.list_connect, PER_ROW, PeerScope.SERVICE),
        rows.CATALOG_SERVICE,
    ),
    get_route("/v1/catalog/datacenters", listings.list_datacenters, OPEN),
    read("/v1/catalog/gateway-services/:gateway", gateways.list_services, PER_ROW),
    filterable(
        rows.SERVICE,
        read("/v1/catalog/node-services/:node", listings.node_service_list, PER_ROW, PeerScope.NODE),
    ),
    cached(read("/v1/catalog/node/:node", listings.node_services, PER_ROW, PeerScope.NODE), rows.SERVICE),
    cached(read("/v1/catalog/nodes", listings.list_nodes, PER_ROW, PeerScope.NODES), rows.NODE),
    cached(
        read("/v1/catalog/service/:service", listings.list_instances, PER_ROW, PeerScope.SERVICE),
        rows.CATALOG_SERVICE,
    ),
    cached(
        read("/v1/catalog/services", listings.list_services, PER_ROW, PeerScope.NAMES), rows.CATALOG_SERVICE
    ),
    write("PUT", "/v1/config", config.put, IN_HANDLER),
    filterable(rows.CONFIG_ENTRY, read("/v1/config/:kind", config.get, PER_ROW)),
    write("DELETE", "/v1/config/:kind", config.delete, IN_HANDLER),
    at_leader(write("PUT", "/v1/connect/ca/chain", external_ca.install_chain, OPERATOR_WRITE)),
    at_leader(write("DELETE", "/v1/connect/ca/chain", external_ca.remove_chain, OPERATOR_WRITE)),
    read("/v1/connect/ca/configuration", ca_configuration.get_config, OPERATOR_READ),
    write("PUT", "/v1/connect/ca/configuration", ca_configuration.update_config, OPERATOR_WRITE),
    at_leader(write("POST", "/v1/connect/ca/csr", external_ca.create_request, OPERATOR_WRITE)),
    read("/v1/connect/ca/roots", certificates.get_roots, OPEN),
    read("/v1/coordinate/datacenters", coordinate.list_datacenters, PER_ROW),
    read("/v1/coordinate/node/:node", coordinate.get_node, IN_HANDLER),
    read("/v1/coordinate/nodes", coordinate.list_nodes, PER_ROW),
    write("PUT", "/v1/coordinate/update", coordinate.update, IN_HANDLER),
    read("/v1/discovery-chain/:service", discovery_chain.get, SERVICE_READ),
    Route("POST", "/v1/discovery-chain/:service", discovery_chain.get, Requires.STATE, SERVICE_READ),
    cached(read("/v1/health/checks/:service", health.service_checks, PER_ROW, PeerScope.SERVICE), rows.CHECK),
    cached(
        read("/v1/health/connect/:service", health.connect_health, PER_ROW, PeerScope.SERVICE),
        rows.HEALTH_ENTRY,
    ),
    filterable(
        rows.HEALTH_ENTRY, read("/v1/health/ingress/:service", gateways.list_ingress_gateways, PER_ROW)
    ),
    cached(read("/v1/health/node/:node", health.node_checks, PER_ROW, PeerScope.NODE), rows.CHECK),
    cached(
        read("/v1/health/service/:service", health.service_health, PER_ROW, PeerScope.SERVICE),
        rows.HEALTH_ENTRY,
    ),
    cached(read("/v1/health/state/:state", health.state_checks, PER_ROW, PeerScope.ALL), rows.CHECK),
    get_route(openapi.PATH, openapi.serve(lambda: ROUTES), OPEN),
    with_meta(get_route("/v1/operator/autopilot/configuration", autopilot.get_config, OPERATOR_READ)),
    write("PUT", "/v1/operator/autopilot/configuration", autopilot.update_config, OPERATOR_WRITE),
    at_leader(with_meta(get_route("/v1/operator/autopilot/health", autopilot.health, OPERATOR_READ))),
    at_leader(with_meta(get_route("/v1/operator/autopilot/state", autopilot.state, OPERATOR_READ))),
    with_meta(get_route("/v1/operator/keyring", usage.keyring, KEYRING_READ)),
    write("POST", "/v1/operator/keyring", usage.keyring, KEYRING_WRITE),
    write("PUT", "/v1/operator/keyring", usage.keyring, KEYRING_WRITE),
    write("DELETE", "/v1/operator/keyring", usage.keyring, KEYRING_WRITE),
    at_leader(with_meta(get_route("/v1/operator/raft/configuration", servers.raft_config, OPERATOR_READ))),
    write("DELETE", "/v1/operator/raft/peer", servers.remove_peer, OPERATOR_WRITE),
    write("POST", "/v1/operator/raft/transfer-leader", servers.transfer_leader, OPERATOR_WRITE),
    write("PUT", "/v1/operator/raft/transfer-leader", servers.transfer_leader, OPERATOR_WRITE),
    with_meta(get_route("/v1/operator/usage", usage.usage, OPERATOR_READ)),
    read("/v1/query", prepared_query.list_all, PER_ROW),
    write("POST", "/v1/query", prepared_query.create, IN_HANDLER),
    write("DELETE", "/v1/query/:id", prepared_query.delete, IN_HANDLER),
    read("/v1/query/:id", prepared_query.get, IN_HANDLER),
    write("PUT", "/v1/query/:id", prepared_query.update, IN_HANDLER),
    get_route("/v1/status/leader", status.leader, OPEN),
    get_route("/v1/status/peers", status.peers, OPEN),
)


class RouteTable:
    """Finds routes. An exact path wins over a prefix, and a longer prefix wins over a shorter one."""

    def __init__(self, routes: tuple[Route, ...]) -> None:
        self._exact: dict[str, dict[str, Route]] = {}
        self._prefixes: dict[str, dict[str, Route]] = {}
        for route in routes:
            prefix, colon, _ = route.path.partition(":")
            methods = (self._prefixes if colon else self._exact).setdefault(prefix, {})
            methods[route.method] = route
        longest_first = sorted(self._prefixes, key=len, reverse=True)
        self._prefix_of = re.compile("|".join(map(re.escape, longest_first)) or "(?!)").match

    def find(self, path: str) -> tuple[Mapping[str, Route], str]:
        """Returns the path's routes by method, and the path's parameter. Raises NotFound."""
        if path in self._exact:
            return self._exact[path], ""
        if prefix := self._prefix_of(path):
            return self._prefixes[prefix[0]], path[prefix.end() :]
        raise NotFound(UNKNOWN if path.startswith("/v1/") else WITHOUT_V1).with_code(Code.UNKNOWN_ENDPOINT)

    def has_path(self, path: str) -> bool:
        return path in self._exact or self._prefix_of(path) is not None

    def route(self, method: str, path: str) -> tuple[Route, str]:
        """Returns the route and the path's parameter. Raises NotFound, MethodNotAllowed."""
        methods, name = self.find(path)
        if method not in methods:
            raise MethodNotAllowed(method, sorted(methods))
        return methods[method], name
