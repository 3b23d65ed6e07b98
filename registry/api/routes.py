"""The table of all routes. The responses 404, 405 and OPTIONS derive from it.

A final `:name` matches the rest of the path, including slashes, which check and service ids may contain.
"""

from collections.abc import Mapping

from ..filter import rows
from . import openapi
from .acl import routes as acl
from .agent import dns, local
from .agent import routes as agent_routes
from .catalog import coordinate, health, listings, prepared_query, write
from .connect import ca_configuration, certificates, config, discovery_chain, intentions, peering
from .http.errors import NotFound, ValueTooLarge, WrongMethod
from .http.permission import (
    AGENT_READ,
    EVENT_WRITE,
    INSIDE,
    OPEN,
    OPERATOR_READ,
    OPERATOR_WRITE,
    SERVICE_READ,
    SERVICE_WRITE,
    SIEVED,
)
from .http.route import Outage, Requires, Route
from .http.route import ask as _ask
from .http.route import at_leader as _at_leader
from .http.route import by as _by
from .http.route import diagnostic as _diagnostic
from .http.route import heartbeat as _heartbeat
from .http.route import kept as _kept
from .http.route import read as _read
from .http.route import secret as _secret
from .http.route import write as _write
from .kv import event, keys, session, txn
from .mesh import routes as mesh_routes
from .operator import autopilot, enrolment, rejoining, servers, snapshot, status
from .ui import routes as ui

WITHOUT_V1 = "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n"
UNKNOWN = "Invalid URL path: not a recognized HTTP API endpoint\n"


ROUTES: tuple[Route, ...] = (
    _ask("/", status.index, OPEN),
    *acl.ROUTES,
    *agent_routes.ROUTES,
    *mesh_routes.ROUTES,
    *enrolment.ROUTES,
    *rejoining.ROUTES,
    *peering.ROUTES,
    *snapshot.ROUTES,
    *ui.ROUTES,
    _diagnostic(_by(rows.CHECK, _ask("/v1/agent/checks", local.checks, SIEVED))),
    _write("PUT", "/v1/agent/check/deregister/:id", local.deregister_check, INSIDE),
    _heartbeat(_write("PUT", "/v1/agent/check/fail/:id", local.mark("fail"), INSIDE)),
    _heartbeat(_write("PUT", "/v1/agent/check/pass/:id", local.mark("pass"), INSIDE)),
    _write("PUT", "/v1/agent/check/register", local.register_check, INSIDE),
    _heartbeat(_write("PUT", "/v1/agent/check/update/:id", local.update_check, INSIDE)),
    _heartbeat(_write("PUT", "/v1/agent/check/warn/:id", local.mark("warn"), INSIDE)),
    _secret(_at_leader(_ask("/v1/agent/connect/ca/leaf/:service", certificates.leaf, SERVICE_WRITE))),
    _read("/v1/agent/connect/ca/roots", certificates.roots, OPEN),
    _diagnostic(_by(rows.MEMBER, _ask("/v1/agent/members", servers.members, SIEVED))),
    _diagnostic(_ask("/v1/agent/self", local.self_, AGENT_READ)),
    _write("PUT", "/v1/agent/service/deregister/:id", local.deregister_service, INSIDE),
    _write("PUT", "/v1/agent/service/register", local.register_service, INSIDE),
    _diagnostic(_by(rows.SERVICE, _ask("/v1/agent/services", local.services, SIEVED))),
    _kept(_by(rows.CATALOG_SERVICE, _read("/v1/catalog/connect/:service", listings.connect, SIEVED))),
    _write("PUT", "/v1/catalog/deregister", write.deregister, INSIDE),
    _write("PUT", "/v1/catalog/register", write.register, INSIDE),
    _ask("/v1/catalog/datacenters", listings.datacenters, OPEN),
    _kept(_by(rows.SERVICE, _read("/v1/catalog/node/:node", listings.node_services, SIEVED))),
    _kept(_by(rows.NODE, _read("/v1/catalog/nodes", listings.nodes, SIEVED))),
    _kept(_by(rows.CATALOG_SERVICE, _read("/v1/catalog/service/:service", listings.service, SIEVED))),
    _kept(_by(rows.CATALOG_SERVICE, _read("/v1/catalog/services", listings.services, SIEVED))),
    _write("PUT", "/v1/config", config.put, INSIDE),
    _by(rows.CONFIG_ENTRY, _read("/v1/config/:kind", config.get, SIEVED)),
    _write("DELETE", "/v1/config/:kind", config.delete, INSIDE),
    _read("/v1/connect/ca/configuration", ca_configuration.show, OPERATOR_READ),
    _write("PUT", "/v1/connect/ca/configuration", ca_configuration.change, OPERATOR_WRITE),
    _read("/v1/connect/ca/roots", certificates.roots, OPEN),
    _kept(_by(rows.INTENTION, _read("/v1/connect/intentions", intentions.list_all, SIEVED))),
    _read("/v1/connect/intentions/check", intentions.check, INSIDE),
    _read("/v1/connect/intentions/exact", intentions.get_exact, INSIDE),
    _write("PUT", "/v1/connect/intentions/exact", intentions.put_exact, INSIDE),
    _write("DELETE", "/v1/connect/intentions/exact", intentions.delete_exact, INSIDE),
    _read("/v1/connect/intentions/match", intentions.match, INSIDE),
    _read("/v1/coordinate/datacenters", coordinate.datacenters, SIEVED),
    _read("/v1/coordinate/node/:node", coordinate.node, INSIDE),
    _read("/v1/coordinate/nodes", coordinate.nodes, SIEVED),
    _write("PUT", "/v1/coordinate/update", coordinate.update, INSIDE),
    _read("/v1/discovery-chain/:service", discovery_chain.get, SERVICE_READ),
    Route("POST", "/v1/discovery-chain/:service", discovery_chain.get, Requires.STATE, SERVICE_READ),
    _write("PUT", "/v1/event/fire/:name", event.fire, EVENT_WRITE),
    _read("/v1/event/list", event.list_all, SIEVED),
    _kept(_by(rows.CHECK, _read("/v1/health/checks/:service", health.service_checks, SIEVED))),
    _kept(_by(rows.HEALTH_ENTRY, _read("/v1/health/connect/:service", health.connect, SIEVED))),
    _kept(_by(rows.CHECK, _read("/v1/health/node/:node", health.node_checks, SIEVED))),
    _kept(_by(rows.HEALTH_ENTRY, _read("/v1/health/service/:service", health.service, SIEVED))),
    _kept(_by(rows.CHECK, _read("/v1/health/state/:state", health.state_checks, SIEVED))),
    Route("GET", "/v1/internal/dns", dns.answer, Requires.NOTHING, SIEVED, Outage.UNGATED),
    _read("/v1/kv/:key", keys.get, INSIDE),
    Route("PUT", "/v1/kv/:key", keys.put, Requires.BODY, INSIDE, too_large=ValueTooLarge),
    _write("DELETE", "/v1/kv/:key", keys.delete, INSIDE),
    _ask(openapi.PATH, openapi.serve(lambda: ROUTES), OPEN),
    _ask("/v1/operator/autopilot/configuration", autopilot.show, OPERATOR_READ),
    _write("PUT", "/v1/operator/autopilot/configuration", autopilot.change, OPERATOR_WRITE),
    _at_leader(_ask("/v1/operator/autopilot/health", autopilot.health, OPERATOR_READ)),
    _at_leader(_ask("/v1/operator/autopilot/state", autopilot.state, OPERATOR_READ)),
    _at_leader(_ask("/v1/operator/raft/configuration", servers.configuration, OPERATOR_READ)),
    _write("DELETE", "/v1/operator/raft/peer", servers.remove_peer, OPERATOR_WRITE),
    _write("POST", "/v1/operator/raft/transfer-leader", servers.transfer_leader, OPERATOR_WRITE),
    _write("PUT", "/v1/operator/raft/transfer-leader", servers.transfer_leader, OPERATOR_WRITE),
    _read("/v1/query", prepared_query.list_all, SIEVED),
    _write("POST", "/v1/query", prepared_query.create, INSIDE),
    _write("DELETE", "/v1/query/:id", prepared_query.delete, INSIDE),
    _read("/v1/query/:id", prepared_query.get, INSIDE),
    _write("PUT", "/v1/query/:id", prepared_query.update, INSIDE),
    _write("PUT", "/v1/session/create", session.create, INSIDE),
    _write("PUT", "/v1/session/destroy/:session", session.destroy, INSIDE),
    _read("/v1/session/info/:session", session.info, SIEVED),
    _read("/v1/session/list", session.list_all, SIEVED),
    _read("/v1/session/node/:node", session.on_node, SIEVED),
    _heartbeat(_at_leader(_write("PUT", "/v1/session/renew/:session", session.renew, INSIDE))),
    _ask("/v1/status/leader", status.leader, OPEN),
    _ask("/v1/status/peers", status.peers, OPEN),
    Route("PUT", "/v1/txn", txn.put, Requires.BODY, INSIDE, Outage.STALE),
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

    def find(self, path: str) -> tuple[Mapping[str, Route], str]:
        """Returns the path's routes by method, and the path's parameter. Raises NotFound."""
        if path in self._exact:
            return self._exact[path], ""
        end = len(path)
        while (end := path.rfind("/", 0, end)) > 0:
            if methods := self._prefixes.get(path[: end + 1]):
                return methods, path[end + 1 :]
        raise NotFound(UNKNOWN if path.startswith("/v1/") else WITHOUT_V1)

    def knows(self, path: str) -> bool:
        """Whether the path has a route for any method."""
        try:
            return bool(self.find(path))
        except NotFound:
            return False

    def route(self, method: str, path: str) -> tuple[Route, str]:
        """Returns the route and the path's parameter. Raises NotFound, WrongMethod."""
        methods, name = self.find(path)
        if method not in methods:
            raise WrongMethod(method, sorted(methods))
        return methods[method], name
