"""The routes for the web UI, and those that tools know from Consul's UI."""

from ...filter import rows
from ..connect import config
from ..http.permission import IN_HANDLER, OPEN, OPERATOR_READ, PER_ROW
from ..http.route import Route, cached, diagnostic, get_route, read, write
from . import catalog, intentions, metrics, sessions

ROUTES: tuple[Route, ...] = (
    cached(read("/v1/internal/ui/catalog-overview", catalog.overview, OPERATOR_READ)),
    cached(read("/v1/internal/ui/config-names", config.list_names, PER_ROW)),
    write("POST", "/v1/internal/ui/config-validate", config.validate, IN_HANDLER),
    cached(read("/v1/internal/ui/intention-summaries", intentions.summaries, PER_ROW)),
    diagnostic(get_route("/v1/internal/ui/metrics-proxy/:path", metrics.proxy, IN_HANDLER)),
    cached(read("/v1/internal/ui/node/:node", catalog.get_node, PER_ROW)),
    cached(read("/v1/internal/ui/node-summaries", catalog.node_summaries, PER_ROW)),
    cached(read("/v1/internal/ui/nodes", catalog.list_nodes, PER_ROW), rows.NODE_INFO),
    cached(read("/v1/internal/ui/services", catalog.list_services, PER_ROW), rows.HEALTH_ENTRY),
    diagnostic(get_route(sessions.PATH, sessions.get_identity, IN_HANDLER)),
    diagnostic(write("POST", sessions.PATH, sessions.sign_in, OPEN)),
    write("DELETE", sessions.PATH, sessions.sign_out, OPEN),
)
