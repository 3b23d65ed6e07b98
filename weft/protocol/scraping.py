"""How an agent or a server asks a sidecar for its metrics, or for its application's. Sans-IO."""

import hashlib
import re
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
OFFERS_MAX = 12  # in an Accept header; Prometheus 3 makes up to eight
_FORMATS = {"text/plain": Format.TEXT, "application/openmetrics-text": Format.OPENMETRICS}
# The parameters of Prometheus's content negotiation, and their values. No other text passes the relay.
_PARAMETERS = {
    "version": re.compile(r"[0-9]{1,3}\.[0-9]{1,3}\.[0-9]{1,3}(-rc)?"),
    "escaping": re.compile(r"allow-utf-8|underscores|dots|values"),
    "q": re.compile(r"[01](\.[0-9]{0,3})?"),
}


class Source(Enum):
    """Whose metrics a scrape asks for. Each value is their path on the sidecar's socket."""

    SIDECAR = "/metrics"
    APPLICATION = "/application-metrics"


class MetricsPage(NamedTuple):
    content_type: str  # as `relayed_content_type` returns it
    gzip: bytes


class ScrapeFailed(Unavailable):
    """Expected. The sidecar gave no metrics."""


def relayed_accept(accept: str) -> str:
    """The offers of an Accept header that the relay can carry, in their order. There is at least one."""
    offers = []
    for media, parameters in map(_parse_media_type, accept.split(",")):
        if media in _FORMATS:
            offers.append(media + "".join(f";{name}={value}" for name, value in parameters.items()))
    return ",".join(offers[:OFFERS_MAX]) or "text/plain;version=0.0.4"


def relayed_content_type(content_type: str) -> str:
    """A page's Content-Type for the scraper. Any type but the two formats becomes Prometheus's text."""
    media, parameters = _parse_media_type(content_type)
    if media not in _FORMATS:
        return Format.TEXT.value
    version = parameters.get("version")
    relayed = f"{media}; version={version}; charset=utf-8" if version else _FORMATS[media].value
    return f"{relayed}; escaping={parameters['escaping']}" if "escaping" in parameters else relayed


def _parse_media_type(text: str) -> tuple[str, dict[str, str]]:
    """Returns the type, and those of its parameters that are in `_PARAMETERS`."""
    media, *written = text.lower().split(";")
    parameters = {}
    for parameter in written:
        name, _, quoted = parameter.strip().partition("=")
        value = quoted.strip('"')
        if name in _PARAMETERS and _PARAMETERS[name].fullmatch(value):
            parameters[name] = value
    return media.strip(), parameters


def metrics_socket(instance_key: str) -> str:
    """The abstract Unix socket on which a sidecar serves metrics to its machine's agent."""
    return METRICS_SOCKET_PREFIX + hashlib.sha256(instance_key.encode()).hexdigest()[:32]
