"""Envoy's filter that asks an external authoriser.

The listener has it disabled, the route enables it, and its settings are a resource of their own (ECDS).
So a change reaches open connections, which would keep the filters of an old listener.
"""

from collections.abc import Iterable

from google.protobuf.message import Message

from weft.pb.vendor.envoy.v3 import core_pb2, ext_authz_pb2, matcher_pb2, type_pb2
from weft.pb.vendor.envoy.v3.http_pb2 import HttpFilter
from weft.protocol.ports import with_port
from weft.proxy_rules.headers import CREDENTIALS, FOR_AUTHORIZERS

from .context import Context
from .messages import ADS, duration, pack_any

_NAME = "envoy.filters.http.ext_authz"


def denies_all(context: Context) -> bool:
    """Whether the port must deny all calls, because the data plane cannot apply one of its settings.

    These are the PROXY header and the external authoriser. Records the reason in `context`.
    """
    check = context.intentions.ext_authz
    why = ""
    if context.proxy.proxy_protocol:
        why = "cannot send the client's address in a PROXY header"
    elif check.upstream and not (context.is_envoy and check.upstream in context.upstreams):
        why = "cannot call this authorizer"
    elif CREDENTIALS.intersection(map(str.encode, check.vouched_headers)):
        why = "cannot let an authorizer set Authorization or Cookie"
    if why:
        context.add_gap(f"service {context.proxy.service}", f"{why}, and denies all calls", denies=True)
    return bool(why)


def authorizer_filter(context: Context) -> HttpFilter:
    """Builds Envoy's ext_authz filter, disabled until a route enables it. Its settings arrive by ECDS.

    Until they do, the filter asks a cluster that does not exist, and so denies.
    """
    nowhere = core_pb2.HttpUri(uri="http://nowhere", cluster="nowhere", timeout=duration(1))
    denying = ext_authz_pb2.ExtAuthz(
        http_service=ext_authz_pb2.HttpService(server_uri=nowhere),
        status_on_error=type_pb2.HttpStatus(code=503),
    )
    source = core_pb2.ExtensionConfigSource(
        config_source=ADS, default_config=pack_any(denying), apply_default_config_without_warming=True
    )
    source.type_urls.append(source.default_config.type_url)
    return HttpFilter(name=with_port(_NAME, context.port), config_discovery=source, disabled=True)


def authorizer_settings(context: Context) -> list[core_pb2.TypedExtensionConfig]:
    check = context.intentions.ext_authz
    if not check.upstream or denies_all(context):
        return []
    upstream = context.upstreams[check.upstream]
    timeout = duration(check.timeout_ms)
    if sum(len(route.splits) for route in upstream.routes) > 1:
        context.add_gap(f"authorizer {check.upstream}", f"calls only {upstream.default_target}")
    if check.failure_mode_allow:  # Envoy's filter cannot tell an outage from an error that a client provokes
        example = "a missing intention or a full circuit breaker" if check.grpc else "a full circuit breaker"
        gap = f"applies FailureModeAllow to every error, even {example}"
        context.add_gap(f"authorizer {check.upstream}", gap)
    config = ext_authz_pb2.ExtAuthz(
        failure_mode_allow=check.failure_mode_allow,
        status_on_error=type_pb2.HttpStatus(code=check.status_on_error),
        validate_mutations=True,
    )
    if check.grpc:
        cluster = core_pb2.GrpcService.EnvoyGrpc(
            cluster_name=upstream.default_target, authority=upstream.name
        )
        config.grpc_service.CopyFrom(core_pb2.GrpcService(envoy_grpc=cluster, timeout=timeout))
    else:
        uri = core_pb2.HttpUri(
            uri=f"http://{upstream.name}", cluster=upstream.default_target, timeout=timeout
        )
        taken = ext_authz_pb2.AuthorizationResponse(
            allowed_upstream_headers=_names_matcher(check.vouched_headers) if check.vouched_headers else None,
            allowed_client_headers_on_success=_names_matcher(["set-cookie"]),
        )
        allowed = {*check.allowed_headers, *map(bytes.decode, FOR_AUTHORIZERS)}
        config.allowed_headers.CopyFrom(_names_matcher(allowed))
        config.http_service.CopyFrom(
            ext_authz_pb2.HttpService(
                server_uri=uri, path_prefix=check.path_prefix, authorization_response=taken
            )
        )
    return [core_pb2.TypedExtensionConfig(name=with_port(_NAME, context.port), typed_config=pack_any(config))]


def authorizer_configs(context: Context) -> dict[str, Message]:
    settings = ext_authz_pb2.CheckSettings(context_extensions=context.intentions.ext_authz.context_extensions)
    enabled = ext_authz_pb2.ExtAuthzPerRoute(check_settings=settings)
    return {with_port(_NAME, context.port): enabled} if context.intentions.HasField("ext_authz") else {}


def _names_matcher(names: Iterable[str]) -> matcher_pb2.ListStringMatcher:
    patterns = [matcher_pb2.StringMatcher(exact=name) for name in sorted(names)]
    return matcher_pb2.ListStringMatcher(patterns=patterns)
