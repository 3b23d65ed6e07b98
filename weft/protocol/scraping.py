"""Sans-IO. How an agent or a server asks a sidecar for its metrics, or for its application's."""

import hashlib
from enum import Enum
from typing import NamedTuple

from ..kernel.errors import Unavailable
from ..telemetry.exposition import Format

SCRAPE_TIMEOUT_S = 8.0  # Prometheus waits 10 s by default
GZIP_BYTES_MAX = 3 * 1024 * 1024  # a compressed page must fit in one gRPC message
PAGE_BYTES_MAX = 64 * 1024 * 1024  # a sidecar at its limit of series writes about 15 MiB
SCRAPES_MAX = 4  # at once, of one source: enough for two Prometheus servers and manual requests
NO_APP_METRICS = "the sidecar runs without --metrics-path"
METRICS_SOCKET_PREFIX = "\0weft-metrics-"


class Source(Enum):
    """Whose metrics a scrape asks for. Each value is their path on the sidecar's socket."""

    SIDECAR = "/metrics"
    APPLICATION = "/application-metrics"


class MetricsPage(NamedTuple):
    form: Format
    gzip: bytes


class ScrapeFailed(Unavailable):
    """Expected. The sidecar gave no metrics."""


def metrics_socket(instance_key: str) -> str:
    """The abstract Unix socket on which a sidecar serves metrics to its machine's agent."""
    return METRICS_SOCKET_PREFIX + hashlib.sha256(instance_key.encode()).hexdigest()[:32]
