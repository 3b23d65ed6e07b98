"""Translates the match conditions, retries and time-outs of App Mesh's routes and gateway routes."""

import re
from typing import NamedTuple

from weft.answers import Json

from ..plan import Plan, compact
from ..source import Field
from ..traffic import NO_RETRY_BUDGET, range_pattern
from .nodes import PROTOCOLS, REQUEST_TIMEOUT_MS, duration

LAST_PRIORITY = 1001
DEFAULT_RETRIES = {
    "NumRetries": 2,
    "RetryOn": ["connect-failure", "refused-stream", "reset", "unavailable"],
    "RetryOnStatusCodes": [503],
}
"""The retries that App Mesh gives a route without a retry policy. They are implicit, so exports omit them."""
_RETRY_ON = {
    "server-error": "5xx",
    "client-error": "retriable-4xx",
    "stream-error": "refused-stream",
    "connection-error": "connect-failure",
}


class Route(NamedTuple):
    resource: Field
    protocol: str
    spec: Field
    port: int  # 0 means that the route applies to all listeners
    match: Json  # in the form of a service-router


def routes_by_parent(plan: Plan, resources: dict[str, Field]) -> dict[str, list[Route]]:
    """The routes of each router or gateway, in the order in which App Mesh tries them."""
    groups: dict[str, list[Route]] = {}
    for name, resource in resources.items():
        protocol = next((candidate for candidate in PROTOCOLS if resource["spec"][f"{candidate}Route"]), "")
        spec = resource["spec"][f"{protocol}Route"] or resource["spec"].fail("has no route")
        match = spec["match"]
        route = Route(resource, protocol, spec, match["port"].integer(), _translate_match(match))
        if resource["virtualGatewayName"]:
            match["hostname"].skip("exact", "suffix")
        if match["scheme"].choice("http", "https") == "https":
            plan.drop(resource, "Weft cannot match the scheme: applications call their sidecar in plaintext.")
        elif unsupported := next(match.unread_fields(), None):
            plan.drop(resource, f"Weft cannot match on {unsupported.path}. Later routes get these requests.")
        else:
            groups.setdefault(name.rpartition("/")[0], []).append(route)
    return {parent: sorted(routes, key=_route_order) for parent, routes in groups.items()}


def _route_order(route: Route) -> tuple[int, ...]:
    http = route.match.get("HTTP", {})
    grpc = route.match.get("GRPC", {})
    conditions = sum(len(http.get(key, ())) for key in ("Header", "QueryParam", "Methods"))
    priority = route.resource["spec"]["priority"].integer(LAST_PRIORITY)
    path = "PathExact" not in http, "PathRegex" not in http, -len(http.get("PathPrefix", "/"))
    return priority, *path, -len(grpc), -conditions


def _translate_match(match: Field) -> Json:
    queries = [
        (parameter["name"].required(), parameter["match"]["exact"].text())
        for parameter in match["queryParameters"]
    ]
    http = {
        "PathPrefix": match["prefix"].text(),
        "PathExact": match["path"]["exact"].text(),
        "PathRegex": match["path"]["regex"].text(),
        "Methods": [match["method"].text().upper()] if match["method"] else [],
        "Header": [_translate_header(header) for header in (*match["headers"], *match["metadata"])],
        "QueryParam": [{"Name": name, "Exact": value, "Present": not value} for name, value in queries],
    }
    grpc = {"Service": match["serviceName"].text(), "Method": match["methodName"].text()}
    return dict(compact({"HTTP": http, "GRPC": grpc}))


def _translate_header(header: Field) -> Json:
    test = {key: header["match"][key].text() for key in ("Exact", "Prefix", "Suffix", "Regex")}
    if span := header["match"]["range"]:
        pattern = range_pattern(_parse_signed(span["start"]), _parse_signed(span["end"]))
        test["Regex"] = pattern or span.fail("is empty")
    name = header["name"].required().replace(":authority", "host")
    return {"Name": name, "Invert": header["invert"].flag(), "Present": not any(test.values()), **test}


def _parse_signed(number: Field) -> int:
    text = number.text("0")
    return int(text) if re.fullmatch(r"-?[0-9]{1,19}", text) else number.integer()


def timeouts_and_retries(timeout: Field, retry: Field | None, default_retries: Json) -> Json:
    timeouts: Json = {
        "RequestTimeout": duration(timeout["perRequest"], REQUEST_TIMEOUT_MS),
        "IdleTimeout": duration(timeout["idle"]),
    }
    if not retry:
        return timeouts | default_retries
    events = [event for kind in ("http", "tcp", "grpc") for event in retry[f"{kind}RetryEvents"].texts()]
    retries = {
        "NumRetries": retry["maxRetries"].integer(),
        "RetryOn": [_RETRY_ON.get(event, event) for event in events],
        "PerTryTimeout": duration(retry["perRetryTimeout"]),
        "RetryBudget": dict(NO_RETRY_BUDGET),
    }
    return timeouts | (retries if retries["NumRetries"] else {})
