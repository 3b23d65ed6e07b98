"""The table of all routes. The responses 404, 405 and OPTIONS derive from it.

A final `:name` matches the rest of the path, including slashes, which check and service ids may contain.
"""

import re
from collections.abc import Mapping

from weft.kernel.codes import Code

from . import openapi
from .acl import routes as acl
from .agent import routes as agent_routes
from .catalog import coordinate, health, listings, prepared_query
from .catalog import write as catalog_write
from .changes import routes as change_routes
from .connect import config, discovery_chain, exports, gateways, intentions, intentions_by_id, peering
from .http.errors import MethodNotAllowed, NotFound
from .http.route import Route
from .kv import event, keys, session, txn
from .mesh import routes as mesh_routes
from .mesh import topology
from .operator import routes as operator
from .ui import routes as ui

WITHOUT_V1 = "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n"
UNKNOWN = "Invalid URL path: not a recognized HTTP API endpoint\n"


ROUTES: tuple[Route, ...] = (
    *acl.ROUTES,
    *catalog_write.ROUTES,
    *intentions.ROUTES,
    *intentions_by_id.ROUTES,
    *config.ROUTES,
    *discovery_chain.ROUTES,
    *agent_routes.ROUTES,
    *change_routes.ROUTES,
    *mesh_routes.ROUTES,
    *peering.ROUTES,
    *exports.ROUTES,
    *listings.ROUTES,
    *health.ROUTES,
    *gateways.ROUTES,
    *prepared_query.ROUTES,
    *coordinate.ROUTES,
    *ui.ROUTES,
    *topology.ROUTES,
    *operator.ROUTES,
    *openapi.ROUTES,
    *keys.ROUTES,
    *txn.ROUTES,
    *session.ROUTES,
    *event.ROUTES,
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
