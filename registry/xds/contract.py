"""Constants and version checks that the ADS server and `weft connect` share. Sans-IO."""

import re

from weft.kernel.errors import UsageError
from weft.protocol.data_planes import ENVOY_VERSIONS

DEFAULT_PORT = 15010  # customary for plaintext xDS; Weft uses Consul's port 8502 for gRPC over TLS
STREAMS_MAX = 8192  # an Envoy opens two streams, and a gRPC client opens one per target
MESSAGE_BYTES_MAX = 2 * 1024 * 1024  # fits the 10,000 resource names and versions of a reconnecting Envoy
SERVER_OPTIONS = (
    ("grpc.so_reuseport", 0),  # two agents must not share a port
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.http2.bdp_probe", 0),  # otherwise gRPC buffers megabytes for a stream that nobody reads
    ("grpc.max_allowed_incoming_connections", STREAMS_MAX),
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
)

ADS = "envoy.service.discovery.v3.AggregatedDiscoveryService"
STATE_OF_THE_WORLD = "StreamAggregatedResources"
DELTA = "DeltaAggregatedResources"
LRS = "envoy.service.load_stats.v3.LoadReportingService"
LOAD_STATS = "StreamLoadStats"

TOKEN_KEY = "x-consul-token"
PROXY_KEY = "x-weft-proxy-id"  # gRPC metadata that overrides node.id; an instance's own socket sets it
CERTIFICATE_WRITER = "weft connect grpc"  # the user agent that asks only for secrets
OWN_ROOTS_SECRET = "own-roots"

DENIAL_REMEDY = "specify a token from `weft acl token create --service-identity SERVICE` with --token-file"


class UnsupportedClient(UsageError):
    """Expected. Weft cannot compile for this xDS client."""


def check_envoy(version: str) -> None:
    """Raises UnsupportedClient if Envoy is too old. Newer releases pass, since the v3 API is stable."""
    oldest = _minor_version(ENVOY_VERSIONS[-1])
    if _minor_version(version) < oldest:
        raise UnsupportedClient(
            f"Envoy version {version[:40]!r} is not supported: install Envoy 1.{oldest} or a later 1.x"
        )


def is_untested(version: str) -> bool:
    return _minor_version(version) > _minor_version(ENVOY_VERSIONS[0])


def _minor_version(version: str) -> int:
    match = re.match(r"v?1\.(\d{1,4})\b", version)
    return int(match[1]) if match else 0
