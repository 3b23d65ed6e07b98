"""Compiles a sidecar's resources to xDS resources. The ADS server adds the secrets."""

from collections.abc import Iterable
from dataclasses import dataclass

from weft.pb.mesh.v1 import mesh_pb2 as pb
from weft.protocol.data_planes import Gap, Plane
from weft.proxy_rules.ports import limits_requests

from ..config_entries.mesh_wide import LEAF_AGE_MAX_S
from .clusters import target_resources
from .context import Context
from .envoy import envoy_resources
from .messages import pack_any
from .names import CLUSTER, ENDPOINTS, EXTENSION, LEAF_SECRET, LISTENER, ROUTE
from .proxyless import grpc_resources
from .staging import STAGE_MS, Resources, interim_resources

_NAME_FIELDS = {
    CLUSTER: "name",
    ENDPOINTS: "cluster_name",
    EXTENSION: "name",
    LISTENER: "name",
    ROUTE: "name",
}


@dataclass(frozen=True, slots=True)
class Compiled:
    """The xDS resources of one proxy. Equal inputs compile to equal bytes."""

    resources: Resources
    gaps: tuple[Gap, ...]
    expires_unix_ms: int | None  # when a fault or a staged route change ends; the caller then recompiles


def compile_xds(
    view: Iterable[pb.Resource],
    plane: Plane,
    *,
    now_unix_ms: int,
    listeners: Iterable[str] = (),
    previous: Compiled | None = None,
    leaf_secret: str = LEAF_SECRET,
) -> Compiled:
    """Compiles a proxy's mesh resources (`view`) to xDS resources. Raises UnsupportedProxy for a gateway.
    `listeners` are the names that gRPC asks for. `previous` is the last result for the same client."""
    context = Context(view, plane, leaf_secret)
    proxy = context.proxy
    telemetry = context.proxy.telemetry
    context.warn_ignored(
        f"service {proxy.service}",
        HealthChecks=proxy.app_checks,
        KeepAliveTimeout=proxy.keep_alive_timeout_ms and not context.is_envoy,
        MutualTLSMode=proxy.plaintext_address,
        MaxBufferedMB=proxy.max_buffered_mb,
        # Envoy's circuit breakers count open streams and WebSockets too, so a few would block an instance.
        MaxInboundRequests=limits_requests(proxy),
        AccessLogs=telemetry.access_log_ppm or telemetry.access_log_errors,
        MaxLeafAge=any(
            bundle.leaf_age_max_s not in (0, LEAF_AGE_MAX_S) for bundle in context.bundles.values()
        ),
        method_metrics=telemetry.method_metrics,
        Tracing=telemetry.otlp_endpoint,
    )
    if context.egress.bind_port:
        context.add_gap("egress", "opens no forward proxy")
    faults = [fault for fault in proxy.faults if fault.ends_unix_ms > now_unix_ms]
    own = envoy_resources(context, faults) if context.is_envoy else grpc_resources(context, faults, listeners)
    resources: Resources = {type_url: {} for type_url in _NAME_FIELDS}
    for message in (*own, *target_resources(context)):
        body = pack_any(message)
        resources[body.type_url][getattr(message, _NAME_FIELDS[body.type_url])] = body.value
    if plane is Plane.GRPC_GO and previous and (step := interim_resources(previous.resources, resources)):
        return Compiled(step, context.gaps, now_unix_ms + STAGE_MS)
    return Compiled(resources, context.gaps, min((fault.ends_unix_ms for fault in faults), default=None))
