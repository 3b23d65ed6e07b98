"""The routes of `/v1/mesh/*`."""

from ..http.permission import IN_HANDLER, MESH_READ, MESH_WRITE, PER_ROW, SERVICE_WRITE
from ..http.route import Requires, Route, at_leader, diagnostic, get_route, read, returns_secrets, write
from . import (
    canary,
    chaos,
    dead_ends,
    enforcement,
    explain,
    graph,
    history,
    intention_preview,
    picture,
    proxies,
    remaining_access,
    service,
    site_certificates,
    tap,
    view,
)

ROUTES: tuple[Route, ...] = (
    at_leader(get_route("/v1/mesh/canaries", canary.list_all, PER_ROW)),
    write("PUT", "/v1/mesh/canary/abort/:service", canary.abort, SERVICE_WRITE),
    write("PUT", "/v1/mesh/canary/pause/:service", canary.pause, SERVICE_WRITE),
    write("PUT", "/v1/mesh/canary/promote/:service", canary.promote, SERVICE_WRITE),
    write("PUT", "/v1/mesh/canary/resume/:service", canary.resume, SERVICE_WRITE),
    at_leader(write("PUT", "/v1/mesh/canary/rollback/:service", canary.rollback, SERVICE_WRITE)),
    write("PUT", "/v1/mesh/certificate/renew/:name", site_certificates.renew, MESH_WRITE),
    get_route("/v1/mesh/certificates", site_certificates.list_all, MESH_READ),
    write("PUT", "/v1/mesh/chaos/experiment", chaos.start, IN_HANDLER),
    write("DELETE", "/v1/mesh/chaos/experiment/:name", chaos.stop, IN_HANDLER),
    at_leader(get_route("/v1/mesh/chaos/experiments", chaos.list_all, IN_HANDLER)),
    write("DELETE", "/v1/mesh/chaos/experiments", chaos.stop_all, IN_HANDLER),
    at_leader(get_route("/v1/mesh/dead-ends", dead_ends.list_all, IN_HANDLER)),
    at_leader(get_route("/v1/mesh/enforcement", enforcement.get_enforcement, IN_HANDLER)),
    at_leader(Route("POST", "/v1/mesh/explain", explain.explain, Requires.STATE, IN_HANDLER)),
    at_leader(get_route("/v1/mesh/graph", graph.get_graph, IN_HANDLER)),
    at_leader(get_route("/v1/mesh/history", history.get_history, IN_HANDLER)),
    at_leader(get_route("/v1/mesh/picture", picture.get_picture, IN_HANDLER)),
    diagnostic(get_route("/v1/mesh/proxies", proxies.list_all, IN_HANDLER)),
    read("/v1/mesh/proxy/:service", view.get_proxy_config, IN_HANDLER),
    at_leader(get_route("/v1/mesh/service/:service", service.get_service_traffic, IN_HANDLER)),
    returns_secrets(get_route("/v1/mesh/tap/:service", tap.tap, IN_HANDLER)),
    *intention_preview.ROUTES,
    *remaining_access.ROUTES,
)
