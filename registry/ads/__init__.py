"""The aggregated discovery service (ADS) for Envoy and proxyless gRPC on this machine.

For each such proxy, this process holds a credential, makes the key and subscribes at a server, as a sidecar
would. `registry.xds` compiles the result. Until a client comes, only `listener` and `contract` are loaded.
"""
