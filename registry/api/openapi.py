"""`GET /v1/openapi.json`: an OpenAPI 3.0 document, generated from the route table.

It lists paths, parameters and statuses. Consul's documentation describes the response bodies.
"""

from collections.abc import Callable
from functools import cache

from weft import __version__
from weft.kernel.tap_query import FIELDS as TAP_FIELDS

from .http.handling import Call, CallHandler
from .http.permission import GuardKind
from .http.respond import Reply
from .http.route import Requires, Route
from .http.views import Json

PATH = "/v1/openapi.json"
_STATUSES = {
    "200": "As in Consul's API.",
    "400": "A parameter or the body is wrong; the text says which.",
    "401": "Access control is off.",
    "403": "The token is unknown or may not do this.",
    "404": "The object does not exist.",
    "409": "The request conflicts with the current state.",
    "413": "The body is too large.",
    "415": "The body's content type is not supported.",
    "429": "A health check warns, or the client sent too many requests.",
    "500": "No leader, an unknown datacenter, or another refusal for which Consul answers 500.",
    "503": "A health check is critical.",
}
_FLAGS = {
    "pretty": "Indent the JSON.",
    "stale": "Any server may answer, also without a leader.",
    "consistent": "The leader asks a majority before it answers.",
}


_TEXT, _NUMBER, _BOOL = {"type": "string"}, {"type": "integer", "minimum": 0}, {"type": "boolean"}
_PAIR = {"source": _TEXT, "destination": _TEXT}
_SELECT = {"tag": _TEXT, "node-meta": _TEXT, "near": _TEXT}
_OWN: dict[str, dict[str, Json]] = {
    **{
        f"/v1/acl/{it}": {"cas": _NUMBER}
        for it in ("auth-method/:name", "binding-rule/:id", "policy/:id", "role/:id", "token/:accessor")
    },
    "/v1/acl/tokens": dict.fromkeys(
        ("policy", "role", "authmethod", "servicename", "subject", "bindingrule"), _TEXT
    ),
    "/v1/agent/check/fail/:id": {"note": _TEXT, "alive": _BOOL},
    "/v1/agent/check/pass/:id": {"note": _TEXT},
    "/v1/agent/check/warn/:id": {"note": _TEXT},
    "/v1/agent/health/service/id/:id": {"format": _TEXT},
    "/v1/agent/health/service/name/:name": {"format": _TEXT},
    "/v1/agent/monitor": {"loglevel": _TEXT, "logjson": _BOOL, "seconds": _NUMBER},
    "/v1/agent/metrics/stream": {"seconds": _NUMBER},
    "/v1/agent/maintenance": {"enable": _BOOL, "reason": _TEXT},
    "/v1/agent/members": {"wan": _TEXT},
    "/v1/agent/metrics": {"format": _TEXT},
    "/v1/agent/service/:id": {"hash": _TEXT, "wait": _TEXT},
    "/v1/agent/service/maintenance/:id": {"enable": _BOOL, "reason": _TEXT},
    "/v1/agent/service/register": {"replace-existing-checks": _BOOL},
    "/v1/catalog/connect/:service": _SELECT,
    "/v1/catalog/nodes": {"node-meta": _TEXT, "near": _TEXT},
    "/v1/catalog/service/:service": _SELECT,
    "/v1/config": {"cas": _NUMBER, "gaps": _BOOL, "note": _TEXT},
    "/v1/config/:kind": {"cas": _NUMBER, "note": _TEXT},
    "/v1/connect/intentions/check": {**_PAIR, "source-type": _TEXT, "guards": _BOOL},
    "/v1/connect/intentions/exact": {**_PAIR, "note": _TEXT},
    "/v1/connect/intentions/match": {
        "by": {"type": "string", "enum": ["source", "destination"]},
        "name": _TEXT,
    },
    "/v1/health/connect/:service": {**_SELECT, "passing": _BOOL},
    "/v1/health/service/:service": {**_SELECT, "passing": _BOOL},
    "/v1/internal/dns": {"dns": _TEXT, "transport": {"type": "string", "enum": ["tcp", "udp"]}},
    "/v1/kv/:key": {
        **dict.fromkeys(("recurse", "raw", "keys", "separator", "acquire", "release"), _TEXT),
        **dict.fromkeys(("cas", "flags"), _NUMBER),
    },
    "/v1/internal/ui/service-topology/:service": {"kind": _TEXT},
    "/v1/mesh/apply": {"note": _TEXT},
    "/v1/mesh/change/:number": {"brief": _BOOL},
    "/v1/mesh/changes": {"kind": _TEXT, "name": _TEXT, "limit": _NUMBER},
    "/v1/mesh/entries": {"owner": _TEXT},
    "/v1/mesh/learned-intentions": {"service": _TEXT},
    "/v1/mesh/undo/:number": {"note": _TEXT},
    "/v1/mesh/canaries": {"service": _TEXT},
    "/v1/mesh/dead-ends": {"kind": _TEXT, "name": _TEXT},
    "/v1/mesh/proxies": {"service": _TEXT, "state": _TEXT},
    "/v1/mesh/graph": dict.fromkeys(("window", "at", "service", "edges", "all"), _TEXT),
    "/v1/mesh/history": {"service": _TEXT},
    "/v1/mesh/intention-preview": dict.fromkeys(("source", "destination", "action"), _TEXT),
    "/v1/mesh/picture": dict.fromkeys(("window", "at", "focus", "search", "idle", "width"), _TEXT),
    "/v1/mesh/proxy/:service": {"instance": _TEXT, "without": _TEXT},
    "/v1/mesh/service/:service": dict.fromkeys(("window", "at"), _TEXT),
    "/v1/mesh/tap/:service": {
        **dict.fromkeys((*TAP_FIELDS, "limit"), _TEXT),
        "direction": {"type": "string", "enum": ["inbound", "outbound"]},
    },
    "/v1/operator/raft/peer": {"id": _TEXT, "address": _TEXT},
    "/v1/operator/raft/transfer-leader": {"id": _TEXT},
    "/v1/snapshot": {"report": _BOOL, "replace-cluster": _BOOL},
}
"""The query parameters that are specific to a path."""


def serve(routes: Callable[[], tuple[Route, ...]]) -> CallHandler:
    """Returns the handler, which builds the document at the first request."""
    cached_document = cache(lambda: document(routes()))

    async def handler(call: Call) -> Reply:
        return call.json(cached_document())

    return handler


def document(routes: tuple[Route, ...]) -> Json:
    """Builds the OpenAPI document. Paths and methods are sorted, so the result is deterministic."""
    paths: dict[str, Json] = {}
    for route in sorted(routes, key=lambda route: (route.path, route.method)):
        prefix, colon, name = route.path.partition(":")
        path = f"{prefix}{{{name}}}" if colon else prefix
        paths.setdefault(path, {})[route.method.lower()] = _operation(route, name)
    return {
        "openapi": "3.0.3",
        "info": {"title": "Weft: the API of Consul and more", "version": __version__},
        "paths": paths,
        "components": {
            "securitySchemes": {"token": {"type": "apiKey", "in": "header", "name": "X-Consul-Token"}}
        },
    }


def _operation(route: Route, name: str) -> Json:
    operation: Json = {
        "operationId": f"{route.method.lower()}{route.path}".replace("/", "_").replace(":", ""),
        "summary": _summary(route),
        "parameters": [*_named(name), *_query(route)],
        "responses": {status: {"description": text} for status, text in _STATUSES.items()},
    }
    if route.guard.how is not GuardKind.OPEN:
        operation["security"] = [{"token": []}]
    if body := _body(route):
        operation["requestBody"] = body
    return operation


def _summary(route: Route) -> str:
    lines = (route.handler.__doc__ or "").strip().splitlines()
    return lines[0] if lines else f"{route.method} {route.path}"


def _named(name: str) -> list[Json]:
    schema = {"type": "string", "minLength": 1}
    return [{"name": name, "in": "path", "required": True, "schema": schema}] if name else []


def _query(route: Route) -> list[Json]:
    parameters = [_parameter("dc", {"type": "string"}, "The datacenter; this agent's by default.")]
    flags = _FLAGS if route.needs is Requires.STATE else {"pretty": _FLAGS["pretty"]}
    parameters += [_parameter(flag, {"type": "string"}, text) for flag, text in flags.items()]
    if route.needs is Requires.STATE:
        index: Json = {"type": "integer", "minimum": 0, "maximum": 2**64 - 1}
        parameters.append(_parameter("index", index, "Wait until the result's index is above this one."))
        wait = {"type": "string", "example": "10s"}
        parameters.append(_parameter("wait", wait, "How long to block; 5m by default, 10m at most."))
    if route.filters is not None:
        parameters.append(_parameter("filter", {"type": "string"}, "An expression that rows must satisfy."))
    if route.peer_scope:
        parameters.append(
            _parameter("peer", {"type": "string"}, "Read what this peer exports to this cluster.")
        )
    names = {row["name"] for row in parameters}
    own = _OWN.get(route.path, {})
    parameters += [
        _parameter(name, schema, "As in Consul.") for name, schema in own.items() if name not in names
    ]
    return parameters


def _parameter(name: str, schema: Json, text: str) -> Json:
    return {"name": name, "in": "query", "required": False, "schema": schema, "description": text}


def _body(route: Route) -> Json | None:
    if route.has_raw_body:
        kind, schema = "application/octet-stream", {"type": "string", "format": "binary"}
    elif route.method in ("POST", "PUT") and route.needs is not Requires.NOTHING:
        kind, schema = "application/json", {"type": "object"}
    else:
        return None
    return {"required": False, "content": {kind: {"schema": schema}}}
