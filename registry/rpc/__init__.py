"""The gRPC API for sidecars, agents, servers and peers. Begin with `server`, which lists the services.

`session` is the delta protocol without IO, and `mesh` drives it. `respond` maps errors to gRPC statuses.
"""
