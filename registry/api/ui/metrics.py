"""`/v1/internal/ui/metrics-proxy/*`: PromQL queries, for tools that reach Weft but not Prometheus."""

from typing import Annotated

from weft.answers import Json

from ...acl.access import Access
from ..http import parameters
from ..http.declare import Routes
from ..http.errors import Forbidden, NotFound
from ..http.handling import Call
from ..http.operation import Rights, Status, Text
from ..http.permission import IN_HANDLER
from ..http.respond import JSON_TYPE, Reply
from ..http.route import diagnostic

ROUTES = Routes("traffic")
_PATH = parameters.text("path", "`api/v1/query` or `api/v1/query_range`.")
_QUERY = parameters.text("query", "The PromQL expression. Prometheus's other parameters are passed on too.")

_PATHS = ("api/v1/query", "api/v1/query_range")
_PARAMETERS = ("query", "time", "start", "end", "step", "timeout", "limit", "lookback_delta", "stats")


@ROUTES.add(
    "GET /v1/internal/ui/metrics-proxy/{path}",
    IN_HANDLER,
    Annotated[Json, "Prometheus's answer."],
    Rights("`service:read` on all services, and `node:read` on all nodes"),
    _PATH,
    _QUERY,
    Status(400, Annotated[Json | Text, "Prometheus or Weft refuses the query."]),
    Status(404, Annotated[Text, "The servers have no `--ui-prometheus-url`."]),
    Status(502, Annotated[Text, "Prometheus does not answer."]),
    diagnostic,
)
async def proxy(call: Call) -> Reply:
    """Query the configured Prometheus.

    Give `--ui-prometheus-url` to every server. Prometheus does not get the caller's token. A server runs four
    queries at once, each within 5 s and 8 MiB. While Prometheus fails, it tries one query every 10 s.
    """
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
