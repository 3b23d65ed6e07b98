"""The routes of this process, its services and its checks."""

from ...filter import rows
from ..http.permission import (
    AGENT_READ,
    AGENT_WRITE,
    IN_HANDLER,
    NODE_WRITE,
    OPERATOR_READ,
    OPERATOR_WRITE,
    PER_ROW,
    SERVICE_READ,
)
from ..http.route import (
    Outage,
    Requires,
    Route,
    diagnostic,
    filterable,
    get_route,
    maintenance,
    process_local,
    ttl_update,
    write,
)
from . import (
    authorize,
    condition,
    dns,
    health,
    local,
    membership,
    metrics,
    monitor,
    node,
    scrape,
    service,
    token,
)

# An agent answers these routes itself.
LOCAL_ROUTES: tuple[Route, ...] = (
    write("PUT", "/v1/agent/check/deregister/:id", local.deregister_check, IN_HANDLER),
    ttl_update(write("PUT", "/v1/agent/check/fail/:id", local.ttl_handler("fail"), IN_HANDLER)),
    ttl_update(write("PUT", "/v1/agent/check/pass/:id", local.ttl_handler("pass"), IN_HANDLER)),
    write("PUT", "/v1/agent/check/register", local.register_check, IN_HANDLER),
    ttl_update(write("PUT", "/v1/agent/check/update/:id", local.update_check, IN_HANDLER)),
    ttl_update(write("PUT", "/v1/agent/check/warn/:id", local.ttl_handler("warn"), IN_HANDLER)),
    diagnostic(filterable(rows.CHECK, get_route("/v1/agent/checks", local.list_checks, PER_ROW))),
    diagnostic(get_route("/v1/agent/health/service/id/:id", health.health_by_id, IN_HANDLER)),
    diagnostic(get_route("/v1/agent/health/service/name/:name", health.health_by_name, SERVICE_READ)),
    diagnostic(get_route("/v1/agent/host", node.get_host_info, OPERATOR_READ)),
    process_local(write("PUT", "/v1/agent/leave", membership.leave, AGENT_WRITE)),
    maintenance(write("PUT", "/v1/agent/maintenance", local.set_node_maintenance, NODE_WRITE)),
    diagnostic(get_route("/v1/agent/metrics", metrics.get_metrics, AGENT_READ)),
    diagnostic(get_route("/v1/agent/metrics/sidecar", scrape.sidecar_metrics, IN_HANDLER)),
    diagnostic(get_route("/v1/agent/metrics/stream", monitor.metrics_stream, AGENT_READ)),
    diagnostic(get_route("/v1/agent/monitor", monitor.monitor, AGENT_READ)),
    process_local(write("PUT", "/v1/agent/reload", node.reload, AGENT_WRITE)),
    diagnostic(get_route("/v1/agent/self", local.get_self, AGENT_READ)),
    diagnostic(get_route("/v1/agent/service/:id", service.get_service, IN_HANDLER)),
    write("PUT", "/v1/agent/service/deregister/:id", local.deregister_service, IN_HANDLER),
    maintenance(write("PUT", "/v1/agent/service/maintenance/:id", local.set_service_maintenance, IN_HANDLER)),
    write("PUT", "/v1/agent/service/register", local.register_service, IN_HANDLER),
    diagnostic(filterable(rows.SERVICE, get_route("/v1/agent/services", local.list_services, PER_ROW))),
    process_local(write("PUT", "/v1/agent/token/:type", token.set_token, AGENT_WRITE)),
    diagnostic(get_route("/v1/agent/version", node.get_version, AGENT_READ)),
)
ROUTES: tuple[Route, ...] = (
    *LOCAL_ROUTES,
    diagnostic(get_route("/v1/agent/condition", condition.get_server_status, OPERATOR_READ)),
    write("POST", "/v1/agent/connect/authorize", authorize.authorize, IN_HANDLER),
    write("PUT", "/v1/agent/force-leave/:node", membership.force_leave, OPERATOR_WRITE),
    process_local(write("PUT", "/v1/agent/join/:address", membership.join, AGENT_WRITE)),
    Route("GET", "/v1/internal/dns", dns.resolve_query, Requires.NOTHING, PER_ROW, Outage.UNGATED),
    diagnostic(get_route("/v1/mesh/scrape-targets", scrape.list_targets, IN_HANDLER)),
)
