"""The routes for the web UI, and those that tools know from Consul's UI."""

from ..connect import config
from ..http.permission import IN_HANDLER, PER_ROW
from ..http.route import Route, cached, diagnostic, get_route, read, write
from . import catalog, intentions, metrics, sessions

ROUTES: tuple[Route, ...] = (
    *catalog.ROUTES,
    *sessions.ROUTES,
    cached(read("/v1/internal/ui/config-names", config.list_names, PER_ROW)),
    write("POST", "/v1/internal/ui/config-validate", config.validate, IN_HANDLER),
    cached(read("/v1/internal/ui/intention-summaries", intentions.summaries, PER_ROW)),
    diagnostic(get_route("/v1/internal/ui/metrics-proxy/:path", metrics.proxy, IN_HANDLER)),
)
