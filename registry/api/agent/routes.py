"""The routes of this process, its services and its checks."""

from ...filter import rows
from ..http.permission import (
    AGENT_READ,
    AGENT_WRITE,
    INSIDE,
    NODE_WRITE,
    OPERATOR_READ,
    OPERATOR_WRITE,
    PER_ROW,
    SERVICE_READ,
)
from ..http.route import Outage, Requires, Route, ask, by, check_report, diagnostic, of_process, write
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
    write("PUT", "/v1/agent/check/deregister/:id", local.deregister_check, INSIDE),
    check_report(write("PUT", "/v1/agent/check/fail/:id", local.mark("fail"), INSIDE)),
    check_report(write("PUT", "/v1/agent/check/pass/:id", local.mark("pass"), INSIDE)),
    write("PUT", "/v1/agent/check/register", local.register_check, INSIDE),
    check_report(write("PUT", "/v1/agent/check/update/:id", local.update_check, INSIDE)),
    check_report(write("PUT", "/v1/agent/check/warn/:id", local.mark("warn"), INSIDE)),
    diagnostic(by(rows.CHECK, ask("/v1/agent/checks", local.checks, PER_ROW))),
    diagnostic(ask("/v1/agent/health/service/id/:id", health.by_id, INSIDE)),
    diagnostic(ask("/v1/agent/health/service/name/:name", health.by_name, SERVICE_READ)),
    diagnostic(ask("/v1/agent/host", node.host, OPERATOR_READ)),
    of_process(write("PUT", "/v1/agent/leave", membership.leave, AGENT_WRITE)),
    write("PUT", "/v1/agent/maintenance", local.maintain_node, NODE_WRITE),
    diagnostic(ask("/v1/agent/metrics", metrics.metrics, AGENT_READ)),
    diagnostic(ask("/v1/agent/metrics/sidecar", scrape.sidecar, INSIDE)),
    diagnostic(ask("/v1/agent/metrics/stream", monitor.metrics_stream, AGENT_READ)),
    diagnostic(ask("/v1/agent/monitor", monitor.monitor, AGENT_READ)),
    of_process(write("PUT", "/v1/agent/reload", node.reload, AGENT_WRITE)),
    diagnostic(ask("/v1/agent/self", local.self_, AGENT_READ)),
    diagnostic(ask("/v1/agent/service/:id", service.service, INSIDE)),
    write("PUT", "/v1/agent/service/deregister/:id", local.deregister_service, INSIDE),
    write("PUT", "/v1/agent/service/maintenance/:id", local.maintain_service, INSIDE),
    write("PUT", "/v1/agent/service/register", local.register_service, INSIDE),
    diagnostic(by(rows.SERVICE, ask("/v1/agent/services", local.services, PER_ROW))),
    of_process(write("PUT", "/v1/agent/token/:type", token.put, AGENT_WRITE)),
    diagnostic(ask("/v1/agent/version", node.version, AGENT_READ)),
)
ROUTES: tuple[Route, ...] = (
    *LOCAL_ROUTES,
    diagnostic(ask("/v1/agent/condition", condition.condition, OPERATOR_READ)),
    write("POST", "/v1/agent/connect/authorize", authorize.authorize, INSIDE),
    write("PUT", "/v1/agent/force-leave/:node", membership.force_leave, OPERATOR_WRITE),
    of_process(write("PUT", "/v1/agent/join/:address", membership.join, AGENT_WRITE)),
    Route("GET", "/v1/internal/dns", dns.answer, Requires.NOTHING, PER_ROW, Outage.UNGATED),
    diagnostic(ask("/v1/mesh/scrape-targets", scrape.targets, INSIDE)),
)
