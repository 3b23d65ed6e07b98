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

from .context import Context
from .matching import (
    can_read,
    can_run,
    closed,
    fits_grpc,
    header_matchers,
    literal,
    method_matcher,
    path_matcher,
    regex,
)
from .messages import NO_TIMEOUT, duration, extension, header_option, route_configuration, share, uint
from .planes import Plane

GRPC_ATTEMPTS_MAX = 5  # gRFC A6
# C-core ends a configured time-out one to two seconds early, so a short one would fail every call.
# See https://github.com/grpc/grpc/issues/40633.
CORE_EARLY_MS = 2000
HOST_PICKS_MAX = 16  # attempts to pick an instance that the request has not tried yet
BACKOFF_BASE_MS, BACKOFF_MAX_MS = 25, 250  # the sidecar's defaults
_UNPROCESSED = ("connect-failure", "refused-stream")  # the sidecar retries these without a policy
_GRPC_STATUSES = ("cancelled", "deadline-exceeded", "internal", "resource-exhausted", "unavailable")
_ANOTHER_HOST = RetryPolicy.RetryHostPredicate(
    name="envoy.retry_host_predicates.previous_hosts",
    typed_config=extension("retry.host.previous_hosts.v3.PreviousHostsPredicate"),
)


def routes_name(upstream: str) -> str:
    return f"upstream.{upstream}"


def upstream_routes(context: Context, name: str) -> RouteConfiguration:
    build = _envoy_route if context.is_envoy else _grpc_route
    routes = (
        build(context, f"route {it.name} of upstream {name}", it) for it in context.upstreams[name].routes
    )
    return route_configuration(routes_name(name), list(filter(None, routes)))


def limited_action(timeout_ms: int) -> RouteAction:
    """Limits the whole stream. Envoy's `timeout` is off: it defaults to 15 s and gives gRPC UNAVAILABLE."""
    limit = RouteAction.MaxStreamDuration(max_stream_duration=duration(timeout_ms))
    return RouteAction(timeout=NO_TIMEOUT, max_stream_duration=limit if timeout_ms else None)


def _route(context: Context, said: pb.Route) -> Route:
    """Builds the part of a route that all data planes share."""
    match = RouteMatch(headers=header_matchers(said.match))
    path = path_matcher(context.plane, said.match) or StringMatcher()
    if path.HasField("safe_regex"):
        match.safe_regex.CopyFrom(path.safe_regex)
    elif path.exact:
        match.path = path.exact
    else:
        match.prefix = path.prefix
    if path.ignore_case:
        match.case_sensitive.value = False
    timeout_ms = said.request_timeout_ms
    if timeout_ms and context.plane is Plane.GRPC_CORE:
        timeout_ms += CORE_EARLY_MS
    return Route(name=said.name, match=match, route=limited_action(timeout_ms))


def _hash_inputs(context: Context, subject: str, said: pb.Route) -> Iterable[pb.HashPolicy.Input]:
    """xDS has one hash for a route and all its targets."""
    policies = [context.targets[it.target].hash for it in said.splits]
    if context.is_envoy and len(said.splits) > 1:
        policies.insert(0, said.sticky)
    first, *others = [it for it in policies if it.inputs] or [pb.HashPolicy()]
    if any(it != first for it in others):
        context.note(subject, "uses the first hash policy for the split and for all its targets")
    return first.inputs


def _retry(said: pb.RetryPolicy, conditions: Iterable[str]) -> RetryPolicy:
    base_ms = said.backoff_base_ms or BACKOFF_BASE_MS
    most_ms = max(base_ms, said.backoff_max_ms or BACKOFF_MAX_MS)
    return RetryPolicy(
        retry_on=",".join(dict.fromkeys(conditions)),
        num_retries=uint(max(1, said.attempts_max - 1)),
        retry_back_off=RetryPolicy.RetryBackOff(
            base_interval=duration(base_ms), max_interval=duration(most_ms)
        ),
    )


# Envoy


def _envoy_route(context: Context, subject: str, said: pb.Route) -> Route:
    made = _route(context, said)
    action = made.route
    if said.match.methods:
        made.match.headers.append(method_matcher(said.match))
    for query in said.match.query:
        value = regex(closed(query.regex)) if query.regex else StringMatcher(exact=query.exact)
        made.match.query_parameters.add(name=query.name, string_match=None if query.present else value)
    action.weighted_clusters.clusters.extend(_envoy_split(said, it) for it in said.splits)
    if said.sticky.inputs:
        action.weighted_clusters.use_hash_policy.value = True
    action.hash_policy.extend(map(_envoy_hash, _hash_inputs(context, subject, said)))
    _rewrite(made, said)
    if said.idle_timeout_ms:
        action.idle_timeout.FromMilliseconds(said.idle_timeout_ms)
    action.retry_policy.CopyFrom(_envoy_retry(said.retry))
    for mirror in said.mirrors:
        fraction = core_pb2.RuntimeFractionalPercent(default_value=share(mirror.ppm))
        action.request_mirror_policies.add(cluster=mirror.target, runtime_fraction=fraction)
    return made


def _envoy_split(route: pb.Route, split: pb.Split) -> WeightedCluster.ClusterWeight:
    """The split also holds the route's edits, because Envoy would apply those last."""
    return WeightedCluster.ClusterWeight(
        name=split.target,
        weight=uint(split.weight),
        request_headers_to_remove=[*route.request_headers.remove, *split.request_headers.remove],
        request_headers_to_add=_additions(route.request_headers, split.request_headers),
        response_headers_to_remove=[*route.response_headers.remove, *split.response_headers.remove],
        response_headers_to_add=_additions(route.response_headers, split.response_headers),
    )


def _additions(*edits: pb.HeaderEdits) -> list[core_pb2.HeaderValueOption]:
    made: list[core_pb2.HeaderValueOption] = []
    for edit in edits:
        made = [it for it in made if it.header.key not in (*edit.remove, *edit.set)]
        for values, replaces in ((edit.set, True), (edit.add, False)):
            for name, value in sorted(values.items()):
                # The application has no certificate, hence no URI. Escaping % keeps Envoy's variables out.
                text = value.replace("%DOWNSTREAM_PEER_URI%", "-").replace("%", "%%")
                made.append(header_option(name, text, replaces=replaces))
    return made


def _rewrite(made: Route, said: pb.Route) -> None:
    prefix = made.match.prefix
    if prefix and said.prefix_rewrite.endswith("/"):  # `prefix_rewrite` would turn /api/x into //x
        rewrite = made.route.regex_rewrite
        rewrite.pattern.regex = f"(?i)^{literal(prefix)}/?"
        rewrite.substitution = said.prefix_rewrite.replace("\\", r"\\")
    elif prefix or said.match.path_exact:
        made.route.prefix_rewrite = said.prefix_rewrite


def _envoy_hash(said: pb.HashPolicy.Input) -> RouteAction.HashPolicy:
    made = RouteAction.HashPolicy(terminal=said.terminal)
    if said.header:
        made.header.header_name = ":authority" if said.header == "host" else said.header
    elif said.query_parameter:
        made.query_parameter.name = said.query_parameter
    elif said.cookie:
        ttl = Duration(seconds=said.cookie_ttl_s) if said.cookie_generate else None
        made.cookie.CopyFrom(made.Cookie(name=said.cookie, ttl=ttl, path=said.cookie_path))
    else:
        made.connection_properties.source_ip = True
    return made


def _envoy_retry(said: pb.RetryPolicy) -> RetryPolicy:
    made = _retry(
        said, [*_UNPROCESSED, *said.on, *(["retriable-status-codes"] if said.on_status_codes else [])]
    )
    made.retriable_status_codes.extend(said.on_status_codes)
    made.retry_host_predicate.append(_ANOTHER_HOST)
    made.host_selection_retry_max_attempts = HOST_PICKS_MAX
    if said.per_try_timeout_ms:
        made.per_try_timeout.FromMilliseconds(said.per_try_timeout_ms)
    return made


# gRPC


def _grpc_route(context: Context, subject: str, said: pb.Route) -> Route | None:
    if not fits_grpc(said.match):
        return None
    if task := _unmatchable(context, said.match):
        context.note(subject, f"skips it, because it cannot {task}")
        return None
    editors: list[pb.Route | pb.Split] = [said, *said.splits]
    context.note_ignored(
        subject,
        PrefixRewrite=said.prefix_rewrite,
        RequestHeaders=any(it.HasField("request_headers") for it in editors),
        ResponseHeaders=any(it.HasField("response_headers") for it in editors),
        IdleTimeout=said.idle_timeout_ms,
        PerTryTimeout=said.retry.per_try_timeout_ms,
        RetryOnStatusCodes=said.retry.on_status_codes,
        Mirrors=said.mirrors,
        Sticky=len(said.splits) > 1 and said.sticky.inputs,
    )
    made, weights = _route(context, said), Counter[str]()
    for split in said.splits:
        weights[split.target] += split.weight
    for target, weight in weights.items():
        made.route.weighted_clusters.clusters.add(name=target, weight=uint(weight))
    for it in _hash_inputs(context, subject, said):
        if it.header == "host":
            context.note(subject, "does not hash the host")
        elif it.header:
            made.route.hash_policy.add(terminal=it.terminal).header.header_name = it.header
        elif it.source_address:
            made.route.hash_policy.add(terminal=it.terminal).filter_state.key = "io.grpc.channel_id"
        else:
            context.note(subject, "does not hash cookies or query parameters")
    if retry := _grpc_retry(context, subject, said.retry):
        made.route.retry_policy.CopyFrom(retry)
    return made


def _unmatchable(context: Context, match: pb.HttpMatch) -> str:
    """Returns why the client cannot evaluate the match, or "" if it can."""
    for it in match.headers:
        if not can_read(context.plane, it.name):
            return f"read the header {it.name}"
    for pattern in (match.path_regex, *(it.regex for it in match.headers)):
        if not can_run(context.plane, pattern):
            return f"run the pattern {pattern!r}"
    return ""


def _grpc_retry(context: Context, subject: str, said: pb.RetryPolicy) -> RetryPolicy | None:
    if others := [it for it in said.on if it not in (*_GRPC_STATUSES, *_UNPROCESSED)]:
        context.note(subject, f"does not retry on {', '.join(others)}; name gRPC statuses in RetryOn")
    if said.attempts_max > GRPC_ATTEMPTS_MAX:
        context.note(subject, f"makes at most {GRPC_ATTEMPTS_MAX} attempts")
    statuses = [it for it in said.on if it in _GRPC_STATUSES]
    return _retry(said, statuses) if statuses else None
