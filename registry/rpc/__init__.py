"""The gRPC API for sidecars, agents, servers and peers. Begin with `server`, which lists the services.

`mesh` serves the sidecars' configuration streams, whose delta protocol is in `push/session.py`. `respond`
maps errors to gRPC statuses.
"""
