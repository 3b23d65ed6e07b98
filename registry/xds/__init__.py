"""Sans-IO. The compiler from one proxy's mesh configuration to xDS resources, for Envoy and for gRPC.

`compile.py` is the entrance. An intention that a data plane cannot enforce denies.
"""
