"""Adjusts a plan to mimic Envoy, the proxy of App Mesh, Consul and Istio. Reports remaining differences."""

from collections import Counter
from collections.abc import Iterator
from urllib.parse import unquote_plus

from weft.answers import Json

from .plan import Key, Level, Plan

RETRY_BODY_BYTES = 2**20  # the largest body that is buffered for a retry, as in Envoy by default
PATHS = (
    "Where an intention, a fault or a gateway reads the path, `\\`, escaped dots and broken escapes get 400. "
    "A deny also covers the path with `%2F` and `//` read as `/`."
)
SLASHES = "Because the mesh entry normalises paths, the plan sets no KeepSlashes. `%2F` or `//` can get 400."
ROUTES = (
    "A sidecar routes by the path as it came, with its `..`. It compares decoded query values, and accepts "
    "any value of a repeated parameter."
)
FORWARDED = (
    "An ingress gateway replaces X-Forwarded-For and X-Forwarded-Proto, and drops X-Real-IP, Forwarded and "
    "the other X-Forwarded headers. Behind a load balancer, list its addresses in TrustedProxies."
)


def adapt(plan: Plan) -> None:
    """Edits the plan's config entries to behave as under Envoy. Normalise them before and after this call."""
    for key, entry in list(plan.items.items()):
        if key.kind == "service-router":
            _adapt_router(plan, key, entry.get("Routes", ()))
        elif key.kind == "http-route":
            _adapt_gateway_route(plan, key, entry)
        elif key.kind == "service-faults":
            matches = [fault.get("Match", {}).get("HTTP", {}) for fault in entry.get("Faults", ())]
            for match in matches:
                _decode_queries(plan, key, match)
            if any(map(has_path_condition, matches)):
                _keep_slashes(plan, key, key.name)
        elif key.kind == "service-intentions":
            permissions = (
                permission for source in entry["Sources"] for permission in source.get("Permissions", ())
            )
            if any(has_path_condition(permission.get("HTTP", {})) for permission in permissions):
                _keep_slashes(plan, key, key.name)
    _report_gateways(plan)


def has_path_condition(http: Json) -> bool:
    return bool(http.get("PathExact") or http.get("PathRegex") or http.get("PathPrefix", "/") != "/")


def _adapt_router(plan: Plan, key: Key, routes: list[Json]) -> None:
    earlier = set[str]()
    for route in routes:
        http = route.get("Match", {}).get("HTTP", {})
        to = route.get("Destination", {})
        if any(to.get(setting) for setting in ("NumRetries", "RetryOn", "RetryOnStatusCodes")):
            to.setdefault("RetryBodyBytes", RETRY_BODY_BYTES)
        if has_path_condition(http) or http.get("QueryParam"):
            plan.note(Level.CHANGED, "", ROUTES)
        _decode_queries(plan, key, http)
        prefix = http.get("PathPrefix", "/")
        put = to.get("PrefixRewrite", "")
        if put.endswith("/") and not prefix.endswith("/") and f"{prefix}/" not in earlier:
            text = f"Weft rewrites {prefix}/a to {put}a, and Envoy to {put}/a. No setting keeps both slashes."
            plan.note_sources(Level.CHANGED, key, text)
        earlier.add(prefix)


def _decode_queries(plan: Plan, key: Key, http: Json) -> None:
    for condition in http.get("QueryParam", ()):
        _decode_condition(plan, key, condition, "Exact", condition.get("Regex", ""))


def _decode_condition(plan: Plan, key: Key, condition: Json, exact: str, pattern: str) -> None:
    """Decodes a query condition. Envoy compares the raw query, but Weft compares the decoded query."""
    decoded = {name: unquote_plus(condition[name]) for name in ("Name", exact) if name in condition}
    is_plain = all(value.isprintable() for value in decoded.values())
    if is_plain:
        condition.update(decoded)
    if not is_plain or "%" in pattern or r"\+" in pattern or "[+]" in pattern:
        text = "Weft decodes a query before it compares. Write the condition for the decoded text."
        plan.note_sources(Level.CHANGED, key, text)


def _adapt_gateway_route(plan: Plan, key: Key, entry: Json) -> None:
    for rule in entry.get("Rules", ()):
        matches = rule.get("Matches", ())
        filters = rule.get("Filters", {})
        for condition in (condition for match in matches for condition in match.get("Query", ())):
            is_pattern = condition["Match"] == "regex"
            pattern = condition.get("Value", "") if is_pattern else ""
            _decode_condition(plan, key, condition, "" if is_pattern else "Value", pattern)
        if filters.get("RetryFilter"):
            text = "A gateway's rule retries bodies of up to 64 KiB. Set RetryBodyBytes in a service-router."
            plan.note_sources(Level.CHANGED, key, text)
        paths = (match["Path"] for match in matches if match.get("Path"))
        if filters.get("URLRewrite") or any(
            (path["Match"], path["Value"]) != ("prefix", "/") for path in paths
        ):
            for parent in entry.get("Parents", ()):
                _keep_slashes(plan, key, parent["Name"])


def _keep_slashes(plan: Plan, key: Key, service: str) -> None:
    """Sets KeepSlashes to forward `%2F` and `//` as Envoy does, unless the mesh entry normalises them."""
    plan.note(Level.CHANGED, "", PATHS)
    incoming = plan.items.get(Key("mesh", "mesh"), {}).get("HTTP", {}).get("Incoming", {})
    settings = incoming.get("RequestNormalization", {})
    action = settings.get("PathWithEscapedSlashesAction")
    if settings.get("MergeSlashes") or action in ("REJECT_REQUEST", "UNESCAPE_AND_FORWARD"):
        plan.note(Level.CHANGED, "", SLASHES)
    elif service != "*":
        plan.entry("service-defaults", service, plan.origins[key])["KeepSlashes"] = True


def _report_gateways(plan: Plan) -> None:
    ports = list(_gateway_ports(plan))
    if ports:
        plan.note(Level.CHANGED, "", FORWARDED)
    counts = Counter(port for _, port in ports)
    for key, port in (pair for pair in ports if counts[pair[1]] > 1):
        text = (
            f"Several gateways have port {port}. Give each its own machine, or its own address with --bind."
        )
        plan.note_sources(Level.TODO, key, text)


def _gateway_ports(plan: Plan) -> Iterator[tuple[Key, int]]:
    for key, entry in plan.items.items():
        if key.kind in ("api-gateway", "ingress-gateway"):
            yield from ((key, port) for port in {listener["Port"] for listener in entry.get("Listeners", ())})
