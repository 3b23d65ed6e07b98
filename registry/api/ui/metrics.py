"""`/v1/internal/ui/metrics-proxy/*`: PromQL queries, for tools that reach Weft but not Prometheus."""

from ...acl.access import Access
from ..http.errors import Forbidden, NotFound
from ..http.handling import Call
from ..http.respond import JSON_TYPE, Reply

_PATHS = ("api/v1/query", "api/v1/query_range")
_PARAMETERS = ("query", "time", "start", "end", "step", "timeout", "limit", "lookback_delta", "stats")


async def proxy(call: Call) -> Reply:
    """Forwards a query to the configured Prometheus. The token needs read on all services and nodes."""
    call.caller.require_all("service", "", Access.READ)
    call.caller.require_all("node", "", Access.READ)
    prometheus = call.parts.server.prometheus
    if prometheus is None:
        raise NotFound("Metrics proxy is not enabled: start the servers with --ui-prometheus-url")
    if call.name not in _PATHS:
        raise Forbidden(f"The metrics proxy serves only {' and '.join(_PATHS)}")
    query = {name: value for name, value in call.query.pairs() if name in _PARAMETERS}
    status, body = await prometheus.get(call.name, query)
    return Reply(status, body, JSON_TYPE, {"X-Content-Type-Options": "nosniff"})
