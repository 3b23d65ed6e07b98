"""Rate limits and faults in Envoy. The route configures both, so a change drains no connection."""

import re
from collections.abc import Sequence

from google.protobuf.message import Message

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.pb.vendor.envoy.v3 import core_pb2, fault_filter_pb2, fault_pb2, rate_limit_pb2, type_pb2
from weft.pb.vendor.envoy.v3.rate_limit_filter_pb2 import LocalRateLimit
from weft.pb.vendor.envoy.v3.route_pb2 import HeaderMatcher, RateLimit

from .callers import source_matcher
from .context import Context
from .header_copies import BARE_PATH, CALLER
from .matching import escape_regex, header, header_matchers, method_matcher, path_matcher, regex
from .messages import MILLION, UINT32_MAX, duration, fractional_percent, http_filter, uint

FAULTS_MAX = 8  # the listener has one disabled filter for each possible fault
CALLERS_MAX = 4096  # the most token buckets of one per-caller limit, as in the sidecar
# The buckets' fill interval: long, so that fractional rates give whole tokens. Envoy refills continuously.
FILL_S = 3600
_LIMITS = "envoy.filters.http.local_ratelimit"
_FAULTS = [f"envoy.filters.http.fault/{at}" for at in range(FAULTS_MAX)]
_ALWAYS = core_pb2.RuntimeFractionalPercent(default_value=fractional_percent(MILLION))
_Entry = rate_limit_pb2.RateLimitDescriptor.Entry

IDLE_FILTERS = (
    http_filter(_LIMITS, LocalRateLimit(stat_prefix="inbound"), disabled=True),
    *(http_filter(name, fault_filter_pb2.HTTPFault(), disabled=True) for name in _FAULTS),
)


def filter_configs(context: Context, faults: Sequence[pb.Fault]) -> dict[str, Message]:
    """Returns the route's settings for the rate limit and fault filters. `faults` are the active faults."""
    for fault in faults[FAULTS_MAX:]:
        context.add_gap(f"fault {fault.name}", f"ignores it, and injects only the first {FAULTS_MAX}")
    configs: dict[str, Message | None] = {_LIMITS: _rate_limit_config(context)}
    configs |= {name: _fault_config(context, fault) for name, fault in zip(_FAULTS, faults, strict=False)}
    return {name: config for name, config in configs.items() if config}


def _matchers(
    context: Context, subject: str, match: pb.HttpMatch, *, is_limit: bool = False
) -> list[HeaderMatcher] | None:
    """Expresses the match as header matchers, with the path last. Returns None if that is impossible."""
    if match.query:
        limits = (f"the {subject}",) if is_limit else ()
        context.add_gap(subject, "ignores it, because it matches query parameters", limits=limits)
        return None
    matchers = list(header_matchers(match))
    if match.methods:
        matchers.append(method_matcher(match))
    if match.sources:
        matchers.append(source_matcher(context, list(match.sources)))
    if path := path_matcher(context.plane, match):
        if not path.prefix:  # `:path` includes the query
            exact = escape_regex(path.exact, ignore_case=path.ignore_case)
            whole = exact or _strip_end_anchors(path.safe_regex.regex)
            path = regex(rf"{whole}(?:\?\C*)?")
        matchers.append(header(":path", path))
    return matchers


def _strip_end_anchors(pattern: str) -> str:
    tokens = r"(\\Q.*?\\E|\\[^z]|\[\^?\]?(?:\[:\w+:\]|\\.|[^\]\\])*\])|(?:\$|\\z)(?=[|)])"
    return re.sub(tokens, lambda match: match[1] or "", pattern)


def _rate_limit_config(context: Context) -> LocalRateLimit | None:
    config = LocalRateLimit(
        stat_prefix="inbound",
        # Envoy requires a default bucket for all requests, so this one is practically unlimited.
        token_bucket=type_pb2.TokenBucket(
            max_tokens=UINT32_MAX, tokens_per_fill=uint(UINT32_MAX), fill_interval=duration(1000)
        ),
        filter_enabled=_ALWAYS,
        filter_enforced=_ALWAYS,
        rate_limited_as_resource_exhausted=True,
        max_dynamic_descriptors=uint(CALLERS_MAX),
    )
    for at, limit in enumerate(context.proxy.rate_limits):
        if (matchers := _matchers(context, f"rate limit {limit.name}", limit.match, is_limit=True)) is None:
            continue
        entries = [_Entry(key="header_match", value=str(at))]
        if limit.per_caller:  # for a descriptor key without a value, Envoy keeps a bucket per value seen
            entries.append(_Entry(key="caller"))
        config.rate_limits.append(_rate_limit_action(str(at), matchers or [header(CALLER)], limit.per_caller))
        # Also count a request whose path matches only after its `;parameters` are removed.
        if path := path_matcher(context.plane, limit.match):
            *others, as_sent = matchers
            bare = [*others, header(":path", as_sent.string_match, invert=True), header(BARE_PATH, path)]
            config.rate_limits.append(_rate_limit_action(str(at), bare, limit.per_caller))
        bucket = type_pb2.TokenBucket(
            max_tokens=limit.burst,
            tokens_per_fill=uint(round(limit.requests_per_second * FILL_S)),
            fill_interval=duration(FILL_S * 1000),
        )
        config.descriptors.add(entries=entries, token_bucket=bucket)
    return config if config.descriptors else None


def _rate_limit_action(value: str, matchers: list[HeaderMatcher], per_caller: bool) -> RateLimit:
    matched = RateLimit.Action.HeaderValueMatch(descriptor_value=value, headers=matchers)
    limit = RateLimit(actions=[RateLimit.Action(header_value_match=matched)])
    if per_caller:
        caller = RateLimit.Action.RequestHeaders(header_name=CALLER, descriptor_key="caller")
        limit.actions.add(request_headers=caller)
    return limit


def _fault_config(context: Context, fault: pb.Fault) -> fault_filter_pb2.HTTPFault | None:
    subject = f"fault {fault.name}"
    percentage = fractional_percent(fault.ppm)
    if (matchers := _matchers(context, subject, fault.match)) is None:
        return None
    context.warn_ignored(subject, Reset=fault.reset, Distribution=fault.delay.distribution)
    config = fault_filter_pb2.HTTPFault(headers=matchers)
    if mean := duration(_mean_ms(fault.delay)):
        config.delay.CopyFrom(fault_pb2.FaultDelay(fixed_delay=mean, percentage=percentage))
    if fault.HasField("abort"):
        config.abort.percentage.CopyFrom(percentage)
        http = fault.abort.http_status
        grpc = fault.abort.grpc_status
        if grpc and (not http or context.proxy.app_protocol == pb.PROTOCOL_GRPC):
            config.abort.grpc_status = grpc
        else:
            config.abort.http_status = http
    if fault.bytes_per_second:
        config.response_rate_limit.fixed_limit.limit_kbps = max(1, round(fault.bytes_per_second / 1024))
        config.response_rate_limit.percentage.CopyFrom(percentage)
    return config


def _mean_ms(delay: pb.Fault.Delay) -> int:
    if delay.distribution == pb.Fault.DISTRIBUTION_UNIFORM:
        return (delay.least_ms + delay.most_ms) // 2
    return delay.mean_ms if delay.distribution else delay.fixed_ms
