"""The values of `Hello.features`, by which a proxy tells the registry what it supports. Sans-IO.

One more value is `transparent.TRANSPARENT`, which is also a value of `Proxy.Mode`.
"""

from .transparent import TRANSPARENT

# What Weft's sidecar does, and Envoy and proxyless gRPC do not.
SHEDDING = "shedding"  # as a caller, it does not take a shed call for a failure of the instance
METHOD_REPORTS = "method-reports"  # it reports gRPC methods by caller, and the faults that it injects
METRICS = "metrics"  # it answers the scrapes that an agent or a server relays
PEER_CHECKS = "peer-checks"  # it obeys `Upstream.peer_checks`; sidecars before 0.7.0 do not

APP_METRICS = "app-metrics"  # the sidecar has --metrics-path, and so answers scrapes of its application

# What the proxy asks for on its configuration stream; mesh.proto has the details.
ON_DEMAND = "on-demand"  # it reports the upstreams that it calls; the others' endpoints are renewed rarely
ROWS = "rows"  # its application calls rows of the catalog, so it needs all ports and the likenesses
ADDRESSES = "addresses"  # its redirect catches the real addresses of instances; it needs ROWS too
HEARTBEATS = "heartbeats"  # the server may send heartbeats between deltas
ONE_HEARTBEAT = "one-heartbeat"  # one for all streams of its connection that have this feature is enough
SERVERS = "servers"  # the server may announce the servers' addresses between deltas

SIDECAR_FEATURES = frozenset((TRANSPARENT, SHEDDING, METHOD_REPORTS, METRICS, PEER_CHECKS))
XDS_FEATURES = frozenset[str]()
"""The features of an agent that subscribes for an xDS client."""
