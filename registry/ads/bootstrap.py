"""The bootstrap documents of Envoy and of gRPC. Sans-IO."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath
from typing import NamedTuple

from weft.answers import Json

from ..xds.contract import TOKEN_KEY
from ..xds.names import CERTIFICATE_PROVIDER, ENVOY_RUNTIME, EXPOSED_PATHS_FILTER, SERVER_LISTENER_TEMPLATE

Address = tuple[str, int] | str  # an IP address with a port, or the path of a Unix socket


# Names in the directory of a gRPC instance.
SOCKET = "xds.sock"
CERTIFICATES = "certs"

CHAIN_FILE = "cert.pem"
KEY_FILE = "key.pem"
ROOTS_FILE = "ca.pem"
REFRESH_INTERVAL = "1s"  # how often gRPC rereads these files; a revoked leaf must be replaced at once

# Consul's cluster names.
_AGENT = "local_agent"
_ADMIN = "self_admin"
_PROMETHEUS = "prometheus_backend"


class ExposedPath(NamedTuple):
    """One path of the application that callers outside the mesh reach, such as a health check."""

    listener: Address
    path: str
    application: Address
    is_http2: bool


@dataclass(frozen=True, slots=True)
class EnvoyOptions:
    proxy_id: str
    service: str
    agent: Address
    admin: Address
    token: str = field(default="", repr=False)
    agent_ca_pem: str = ""  # for a TLS terminator in front of the xDS port
    admin_access_log: str = ""
    ready: Address | None = None
    prometheus: Address | None = None
    prometheus_path: str = "/metrics"
    prometheus_backend_port: int = 0
    exposed: Sequence[ExposedPath] = ()
    stats_tags: Mapping[str, str] = field(default_factory=dict)


def envoy_bootstrap(options: EnvoyOptions) -> Json:
    retry = {"retry_back_off": {"base_interval": "0.5s", "max_interval": "3s"}}  # the default grows to 30 s
    service: Json = {"envoy_grpc": {"cluster_name": _AGENT, "retry_policy": retry}}
    if options.token:
        service["initial_metadata"] = [{"key": TOKEN_KEY, "value": options.token}]
    source = {"transport_api_version": "V3", "grpc_services": [service]}
    # With the time-out off, Envoy does not report ready until it has a configuration.
    by_ads = {"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": "0s"}
    tags = [{"tag_name": name, "fixed_value": value} for name, value in options.stats_tags.items()]
    return {
        "node": {"id": options.proxy_id, "cluster": options.service},
        **({"stats_config": {"stats_tags": tags}} if tags else {}),
        "admin": _admin_config(options),
        "static_resources": _static_resources(options),
        "dynamic_resources": {
            "ads_config": {"api_type": "DELTA_GRPC", "set_node_on_first_message_only": True, **source},
            "cds_config": by_ads,
            "lds_config": by_ads,
        },
        "layered_runtime": {"layers": [{"name": "weft", "static_layer": ENVOY_RUNTIME}]},
        "cluster_manager": {"load_stats_config": {"api_type": "GRPC", **source}},
    }


def grpc_bootstrap(proxy_id: str, service: str, directory: PurePath) -> Json:
    """Builds gRPC's bootstrap. It holds no token: access to the Unix socket identifies the instance."""
    files = {
        "certificate_file": str(directory / CERTIFICATES / CHAIN_FILE),
        "private_key_file": str(directory / CERTIFICATES / KEY_FILE),
        "ca_certificate_file": str(directory / CERTIFICATES / ROOTS_FILE),
        "refresh_interval": REFRESH_INTERVAL,
    }
    server = {
        "server_uri": f"unix://{directory / SOCKET}",
        "channel_creds": [{"type": "insecure"}],
        "server_features": ["xds_v3", "ignore_resource_deletion"],
    }
    return {
        "xds_servers": [server],
        "node": {"id": proxy_id, "cluster": service, "locality": {}},
        "certificate_providers": {CERTIFICATE_PROVIDER: {"plugin_name": "file_watcher", "config": files}},
        "server_listener_resource_name_template": SERVER_LISTENER_TEMPLATE,
    }


def _admin_config(options: EnvoyOptions) -> Json:
    admin: Json = {"address": _address(options.admin)}
    if path := options.admin_access_log:
        admin["access_log"] = [_extension("file", "access_loggers.file.v3.FileAccessLog", path=path)]
    return admin


def _static_resources(options: EnvoyOptions) -> Json:
    clusters = [_agent_cluster(options)]
    listeners = []
    if options.ready or options.prometheus:
        clusters.append(_cluster(_ADMIN, options.admin))
    if options.ready:
        ready = _single_path_listener("envoy_ready_listener", options.ready, "/ready", _ADMIN, "/ready")
        listeners.append(ready)
    if options.prometheus:
        backend = _PROMETHEUS if options.prometheus_backend_port else _ADMIN
        if backend == _PROMETHEUS:
            clusters.append(_cluster(backend, ("127.0.0.1", options.prometheus_backend_port)))
        route = options.prometheus_path, backend, "/stats/prometheus"
        metrics = _single_path_listener("envoy_prometheus_metrics_listener", options.prometheus, *route)
        listeners.append(metrics)
    for number, exposed in enumerate(options.exposed):
        name = f"exposed_path_{number}"
        clusters.append(_cluster(name, exposed.application, is_http2=exposed.is_http2))
        listeners.append(
            _single_path_listener(name, exposed.listener, exposed.path, name, exposed.path, _header_filter())
        )
    return {"clusters": clusters, "listeners": listeners}


def _agent_cluster(options: EnvoyOptions) -> Json:
    cluster = _cluster(_AGENT, options.agent, is_http2=True)
    if options.agent_ca_pem:
        context = {"validation_context": {"trusted_ca": {"inline_string": options.agent_ca_pem}}}
        cluster["transport_socket"] = _extension(
            "tls", "transport_sockets.tls.v3.UpstreamTlsContext", common_tls_context=context
        )
    return cluster


def _cluster(name: str, address: Address, *, is_http2: bool = False) -> Json:
    endpoints = [{"lb_endpoints": [{"endpoint": {"address": _address(address)}}]}]
    body = {"name": name, "type": "STATIC", "load_assignment": {"cluster_name": name, "endpoints": endpoints}}
    if is_http2:
        kind = "upstreams.http.v3.HttpProtocolOptions"
        http2 = _typed_config(kind, explicit_http_config={"http2_protocol_options": {}})
        body["typed_extension_protocol_options"] = {f"envoy.extensions.{kind}": http2}
    return body


def _header_filter() -> Json:
    """Returns the HTTP filter that drops the headers which only the proxy may set, for exposed paths.

    The agent supplies the header names over ECDS.
    """
    idle = _typed_config("filters.http.header_mutation.v3.HeaderMutation")
    source = {
        "config_source": {"ads": {}, "resource_api_version": "V3"},
        "type_urls": [idle["@type"]],
        "default_config": idle,
        "apply_default_config_without_warming": True,
    }
    return {"name": EXPOSED_PATHS_FILTER, "config_discovery": source}


def _single_path_listener(
    name: str, address: Address, path: str, cluster: str, rewritten: str, *filters: Json
) -> Json:
    route = {"match": {"path": path}, "route": {"cluster": cluster, "prefix_rewrite": rewritten}}
    manager = _extension(
        "http",
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix=name,
        route_config={"virtual_hosts": [{"name": name, "domains": ["*"], "routes": [route]}]},
        http_filters=[*filters, _extension("router", "filters.http.router.v3.Router")],
    )
    return {"name": name, "address": _address(address), "filter_chains": [{"filters": [manager]}]}


def _address(address: Address) -> Json:
    if isinstance(address, str):
        return {"pipe": {"path": address}}
    return {"socket_address": {"address": address[0], "port_value": address[1]}}


def _extension(name: str, kind: str, **fields: object) -> Json:
    return {"name": name, "typed_config": _typed_config(kind, **fields)}


def _typed_config(kind: str, **fields: object) -> Json:
    return {"@type": f"type.googleapis.com/envoy.extensions.{kind}", **fields}


def grpc_environment(bootstrap: PurePath, inherited: Mapping[str, str]) -> dict[str, str]:
    """The environment variables of a gRPC application. Its own GRPC_EXPERIMENTS come last, and so win."""
    # Turn this experiment off. With it, a server on gRPC C core 1.85.1 aborts on a call to an unknown method.
    experiments = "-xds_server_filter_chain_per_route", inherited.get("GRPC_EXPERIMENTS")
    return {
        "GRPC_XDS_BOOTSTRAP": str(bootstrap),
        "GRPC_XDS_EXPERIMENTAL_RBAC": "true",  # without it, a server in Node refuses its listener
        "GRPC_EXPERIMENTS": ",".join(filter(None, experiments)),
    }
