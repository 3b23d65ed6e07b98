"""The names that the compiler, the ADS server and the bootstrap files share."""

TYPE_PREFIX = "type.googleapis.com/"
LISTENER = f"{TYPE_PREFIX}envoy.config.listener.v3.Listener"
ROUTE = f"{TYPE_PREFIX}envoy.config.route.v3.RouteConfiguration"
CLUSTER = f"{TYPE_PREFIX}envoy.config.cluster.v3.Cluster"
ENDPOINTS = f"{TYPE_PREFIX}envoy.config.endpoint.v3.ClusterLoadAssignment"
EXTENSION = f"{TYPE_PREFIX}envoy.config.core.v3.TypedExtensionConfig"
SECRET = f"{TYPE_PREFIX}envoy.extensions.transport_sockets.tls.v3.Secret"

LEAF_SECRET = "leaf"
ROOTS_SECRET = "roots"  # the roots of all trust domains, each bound to its domain
CERTIFICATE_PROVIDER = "mesh"
EXPOSED_PATHS_FILTER = "exposed_paths"
SERVER_LISTENER_PREFIX = "grpc/server?xds.resource.listening_address="
SERVER_LISTENER_TEMPLATE = f"{SERVER_LISTENER_PREFIX}%s"

# These are Consul's names, which existing dashboards use.
PUBLIC_LISTENER = "public_listener"
APP_CLUSTER = "local_app"  # HTTP/1.1 and TCP
APP_HTTP2_CLUSTER = "local_app_http2"
APP_LOGIN_CLUSTER = "local_app_login"  # HTTP/1.1 with a connection for each request
APP_CLUSTERS = (APP_CLUSTER, APP_HTTP2_CLUSTER, APP_LOGIN_CLUSTER)

ENVOY_RUNTIME = {"re2.max_program_size.error_level": 1 << 20}
"""Envoy's bootstrap must set this. By default, Envoy refuses all but the shortest regular expressions."""


def caller_leaf_secret(generation: str) -> str:
    """Names the leaf of Envoy's clusters, by the generation of the proxy's credential.

    A new leaf alone would close no connection that has a revoked one. A new name makes Envoy replace each
    cluster, and not use it before it has the new leaf.
    """
    return f"{LEAF_SECRET}/{generation}"


def roots_secret(trust_domain: str) -> str:
    return f"{ROOTS_SECRET}/{trust_domain}"
