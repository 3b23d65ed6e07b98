"""The compiler from one proxy's mesh configuration to xDS resources, for Envoy and for gRPC. Sans-IO.

Begin with `compile.py`. If a data plane cannot enforce an intention, the compiler denies the calls.
"""
