"""The routes of an upstream."""

from collections import Counter
from collections.abc import Iterable

from google.protobuf.duration_pb2 import Duration

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3 import core_pb2
from weft.pb.vendor.envoy.v3.matcher_pb2 import StringMatcher
from weft.pb.vendor.envoy.v3.route_pb2 import (
    RetryPolicy,
    Route,
    RouteAction,
    RouteConfiguration,
    RouteMatch,
    WeightedCluster,
)
from weft.protocol.data_planes import Plane

from ..mesh.routes import BUDGET
from .context import Context
from .matching import (
    can_match_grpc,
    can_match_header,
    close_quote,
    escape_regex,
    header_matchers,
    method_matcher,
    path_matcher,
    regex,
    supports_regex,
)
from .messages import (
    NO_TIMEOUT,
    duration,
    extension,
    fractional_percent,
    header_option,
    route_configuration,
    uint,
)

GRPC_ATTEMPTS_MAX = 5  # gRFC A6
# Added to each time-out for gRPC's C core, which ends time-outs one to two seconds early. Otherwise a short
# time-out would fail every call. See https://github.com/grpc/grpc/issues/40633.
CORE_EARLY_MS = 2000
HOST_PICKS_MAX = 16  # attempts to pick an instance that the request has not tried yet
BACKOFF_BASE_MS = 25  # the sidecar's default
BACKOFF_MAX_MS = 250  # the sidecar's default
_UNPROCESSED = ("connect-failure", "refused-stream")  # always retried, as in Weft's sidecar
_GRPC_STATUSES = ("cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable")
_ANOTHER_HOST = RetryPolicy.RetryHostPredicate(
    name="envoy.retry_host_predicates.previous_hosts",
    typed_config=extension("retry.host.previous_hosts.v3.PreviousHostsPredicate"),
)


def routes_name(upstream: str) -> str:
    return f"upstream.{upstream}"


def upstream_routes(context: Context, name: str) -> RouteConfiguration:
    build = _envoy_route if context.is_envoy else _grpc_route
    upstream = context.upstreams[name]
    routes = (build(context, f"route {route.name} of upstream {name}", route) for route in upstream.routes)
    return route_configuration(routes_name(name), list(filter(None, routes)))


def action_with_timeout(timeout_ms: int) -> RouteAction:
    """Sets the time-out as `max_stream_duration`. Envoy's own `timeout` is turned off, because it defaults to
    15 s and ends gRPC calls with UNAVAILABLE."""
    limit = RouteAction.MaxStreamDuration(max_stream_duration=duration(timeout_ms))
    return RouteAction(timeout=NO_TIMEOUT, max_stream_duration=limit if timeout_ms else None)


def _route(context: Context, route: pb.Route) -> Route:
    """Builds the part of a route that all data planes share."""
    context.warn_ignored(f"route {route.name}", RetryBodyBytes=route.retry.body_bytes_max)
    match = RouteMatch(headers=header_matchers(route.match))
    path = path_matcher(context.plane, route.match) or StringMatcher()
    if path.HasField("safe_regex"):
        match.safe_regex.CopyFrom(path.safe_regex)
    elif path.exact:
        match.path = path.exact
    else:
        match.prefix = path.prefix
    if path.ignore_case:
        match.case_sensitive.value = False
    timeout_ms = route.request_timeout_ms
    if timeout_ms and context.plane is Plane.GRPC_CORE:
        timeout_ms += CORE_EARLY_MS
    return Route(name=route.name, match=match, route=action_with_timeout(timeout_ms))


def _hash_inputs(context: Context, subject: str, route: pb.Route) -> Iterable[pb.HashPolicy.Input]:
    """Returns the inputs of the first hash policy. xDS allows only one for a route and all its targets."""
    policies = [context.targets[split.target].hash for split in route.splits]
    if context.is_envoy and len(route.splits) > 1:
        policies.insert(0, route.sticky)
    first, *others = [policy for policy in policies if policy.inputs] or [pb.HashPolicy()]
    if any(other != first for other in others):
        context.add_gap(subject, "uses the first hash policy for the split and for all its targets")
    return first.inputs


def _retry_policy(retry: pb.RetryPolicy, conditions: Iterable[str]) -> RetryPolicy:
    base_ms = retry.backoff_base_ms or BACKOFF_BASE_MS
    most_ms = max(base_ms, retry.backoff_max_ms or BACKOFF_MAX_MS)
    return RetryPolicy(
        retry_on=",".join(dict.fromkeys(conditions)),
        num_retries=uint(max(1, retry.attempts_max - 1)),
        retry_back_off=RetryPolicy.RetryBackOff(
            base_interval=duration(base_ms), max_interval=duration(most_ms)
        ),
    )


# Envoy


def _envoy_route(context: Context, subject: str, route: pb.Route) -> Route:
    xds_route = _route(context, route)
    action = xds_route.route
    if route.match.methods:
        xds_route.match.headers.append(method_matcher(route.match))
    for query in route.match.query:
        value = regex(close_quote(query.regex)) if query.regex else StringMatcher(exact=query.exact)
        xds_route.match.query_parameters.add(name=query.name, string_match=None if query.present else value)
    action.weighted_clusters.clusters.extend(_envoy_split(route, split) for split in route.splits)
    if route.sticky.inputs:
        action.weighted_clusters.use_hash_policy.value = True
    action.hash_policy.extend(map(_envoy_hash, _hash_inputs(context, subject, route)))
    _set_path_rewrite(xds_route, route)
    if route.idle_timeout_ms:
        action.idle_timeout.FromMilliseconds(route.idle_timeout_ms)
    action.retry_policy.CopyFrom(_envoy_retry(route.retry))
    for mirror in route.mirrors:
        fraction = core_pb2.RuntimeFractionalPercent(default_value=fractional_percent(mirror.ppm))
        action.request_mirror_policies.add(cluster=mirror.target, runtime_fraction=fraction)
    return xds_route


def _envoy_split(route: pb.Route, split: pb.Split) -> WeightedCluster.ClusterWeight:
    """Builds a weighted cluster with the route's header edits first, then the split's. If the route's edits
    stayed on the route, Envoy would apply them last."""
    return WeightedCluster.ClusterWeight(
        name=split.target,
        weight=uint(split.weight),
        request_headers_to_remove=[*route.request_headers.remove, *split.request_headers.remove],
        request_headers_to_add=_headers_to_add(route.request_headers, split.request_headers),
        response_headers_to_remove=[*route.response_headers.remove, *split.response_headers.remove],
        response_headers_to_add=_headers_to_add(route.response_headers, split.response_headers),
    )


def _headers_to_add(*edits: pb.HeaderEdits) -> list[core_pb2.HeaderValueOption]:
    options: list[core_pb2.HeaderValueOption] = []
    for edit in edits:
        options = [option for option in options if option.header.key not in (*edit.remove, *edit.set)]
        for values, replaces in ((edit.set, True), (edit.add, False)):
            for name, value in sorted(values.items()):
                # The peer URI is "-", as the local application has no certificate. Doubling % stops Envoy
                # from expanding any other variable.
                text = value.replace("%DOWNSTREAM_PEER_URI%", "-").replace("%", "%%")
                options.append(header_option(name, text, replaces=replaces))
    return options


def _set_path_rewrite(xds_route: Route, route: pb.Route) -> None:
    prefix = xds_route.match.prefix
    # Use a regex rewrite, because Envoy's `prefix_rewrite` would turn /api/x into //x.
    if prefix and route.prefix_rewrite.endswith("/"):
        rewrite = xds_route.route.regex_rewrite
        rewrite.pattern.regex = f"(?i)^{escape_regex(prefix)}/?"
        rewrite.substitution = route.prefix_rewrite.replace("\\", r"\\")
    elif prefix or route.match.path_exact:
        xds_route.route.prefix_rewrite = route.prefix_rewrite


def _envoy_hash(hash_input: pb.HashPolicy.Input) -> RouteAction.HashPolicy:
    policy = RouteAction.HashPolicy(terminal=hash_input.terminal)
    if hash_input.header:
        policy.header.header_name = ":authority" if hash_input.header == "host" else hash_input.header
    elif hash_input.query_parameter:
        policy.query_parameter.name = hash_input.query_parameter
    elif hash_input.cookie:
        ttl = Duration(seconds=hash_input.cookie_ttl_s) if hash_input.cookie_generate else None
        policy.cookie.CopyFrom(policy.Cookie(name=hash_input.cookie, ttl=ttl, path=hash_input.cookie_path))
    else:
        policy.connection_properties.source_ip = True
    return policy


def _envoy_retry(retry: pb.RetryPolicy) -> RetryPolicy:
    by_status = ["retriable-status-codes"] if retry.on_status_codes else []
    policy = _retry_policy(retry, [*_UNPROCESSED, *retry.on, *by_status])
    policy.retriable_status_codes.extend(retry.on_status_codes)
    policy.retry_host_predicate.append(_ANOTHER_HOST)
    policy.host_selection_retry_max_attempts = HOST_PICKS_MAX
    if retry.per_try_timeout_ms:
        policy.per_try_timeout.FromMilliseconds(retry.per_try_timeout_ms)
    return policy


# gRPC


def _grpc_route(context: Context, subject: str, route: pb.Route) -> Route | None:
    if not can_match_grpc(route.match):
        return None
    if task := _unsupported_match(context, route.match):
        context.add_gap(subject, f"skips it, because it cannot {task}")
        return None
    editors: list[pb.Route | pb.Split] = [route, *route.splits]
    context.warn_ignored(
        subject,
        PrefixRewrite=route.prefix_rewrite,
        RequestHeaders=any(editor.HasField("request_headers") for editor in editors),
        ResponseHeaders=any(editor.HasField("response_headers") for editor in editors),
        IdleTimeout=route.idle_timeout_ms,
        PerTryTimeout=route.retry.per_try_timeout_ms,
        RetryOnStatusCodes=route.retry.on_status_codes,
        RetryBudget=(route.retry.budget_percent, route.retry.budget_min)
        not in ((0, 0), (BUDGET.percent, BUDGET.minimum)),
        Mirrors=route.mirrors,
        Sticky=len(route.splits) > 1 and route.sticky.inputs,
    )
    xds_route = _route(context, route)
    weights = Counter[str]()
    for split in route.splits:
        weights[split.target] += split.weight
    for target, weight in weights.items():
        xds_route.route.weighted_clusters.clusters.add(name=target, weight=uint(weight))
    for hash_input in _hash_inputs(context, subject, route):
        if hash_input.header == "host":
            context.add_gap(subject, "does not hash the host")
        elif hash_input.header:
            xds_route.route.hash_policy.add(
                terminal=hash_input.terminal
            ).header.header_name = hash_input.header
        elif hash_input.source_address:
            xds_route.route.hash_policy.add(
                terminal=hash_input.terminal
            ).filter_state.key = "io.grpc.channel_id"
        else:
            context.add_gap(subject, "does not hash cookies or query parameters")
    if retry := _grpc_retry(context, subject, route.retry):
        xds_route.route.retry_policy.CopyFrom(retry)
    return xds_route


def _unsupported_match(context: Context, match: pb.HttpMatch) -> str:
    for header in match.headers:
        if not can_match_header(context.plane, header.name):
            return f"read the header {header.name}"
    for pattern in (match.path_regex, *(header.regex for header in match.headers)):
        if not supports_regex(context.plane, pattern):
            return f"run the pattern {pattern!r}"
    return ""


def _grpc_retry(context: Context, subject: str, retry: pb.RetryPolicy) -> RetryPolicy | None:
    if others := [condition for condition in retry.on if condition not in (*_GRPC_STATUSES, *_UNPROCESSED)]:
        context.add_gap(subject, f"does not retry on {', '.join(others)}; name gRPC statuses in RetryOn")
    if retry.repeats_idempotent:
        context.add_gap(subject, "retries only calls that no server has seen; name gRPC statuses in RetryOn")
    if retry.attempts_max > GRPC_ATTEMPTS_MAX:
        context.add_gap(subject, f"makes at most {GRPC_ATTEMPTS_MAX} attempts")
    statuses = [condition for condition in retry.on if condition in _GRPC_STATUSES]
    return _retry_policy(retry, statuses) if statuses else None
