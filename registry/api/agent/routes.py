"""The routes of this process, its services and its checks."""

from ..http.permission import (
    AGENT_READ,
    AGENT_WRITE,
    INSIDE,
    NODE_WRITE,
    OPERATOR_READ,
    OPERATOR_WRITE,
    SERVICE_READ,
)
from ..http.route import Route, ask, diagnostic, of_process, write
from . import authorize, condition, health, local, membership, metrics, monitor, node, scrape, service, token

ROUTES: tuple[Route, ...] = (
    diagnostic(ask("/v1/agent/condition", condition.condition, OPERATOR_READ)),
    write("POST", "/v1/agent/connect/authorize", authorize.authorize, INSIDE),
    write("PUT", "/v1/agent/force-leave/:node", membership.force_leave, OPERATOR_WRITE),
    diagnostic(ask("/v1/agent/health/service/id/:id", health.by_id, INSIDE)),
    diagnostic(ask("/v1/agent/health/service/name/:name", health.by_name, SERVICE_READ)),
    diagnostic(ask("/v1/agent/host", node.host, OPERATOR_READ)),
    of_process(write("PUT", "/v1/agent/join/:address", membership.join, AGENT_WRITE)),
    of_process(write("PUT", "/v1/agent/leave", membership.leave, AGENT_WRITE)),
    write("PUT", "/v1/agent/maintenance", local.maintain_node, NODE_WRITE),
    diagnostic(ask("/v1/agent/metrics", metrics.metrics, AGENT_READ)),
    diagnostic(ask("/v1/agent/metrics/sidecar", scrape.sidecar, INSIDE)),
    diagnostic(ask("/v1/agent/metrics/stream", monitor.metrics_stream, AGENT_READ)),
    diagnostic(ask("/v1/agent/monitor", monitor.monitor, AGENT_READ)),
    of_process(write("PUT", "/v1/agent/reload", node.reload, AGENT_WRITE)),
    diagnostic(ask("/v1/agent/service/:id", service.service, INSIDE)),
    write("PUT", "/v1/agent/service/maintenance/:id", local.maintain_service, INSIDE),
    of_process(write("PUT", "/v1/agent/token/:type", token.put, AGENT_WRITE)),
    diagnostic(ask("/v1/agent/version", node.version, AGENT_READ)),
)
