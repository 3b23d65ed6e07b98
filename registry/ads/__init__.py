"""The aggregated discovery service (ADS) for Envoy and proxyless gRPC on this machine.

For each such proxy, this process holds a credential, makes the key and subscribes at a server, as a sidecar
would. `registry.xds` compiles the result. Only `listener.py` is loaded until a client connects.
Begin with `stream.py`, which joins `feed.py` (the subscription) to `protocol.py` (the xDS state).
"""
