"""The sidecar's program in the role of a gateway. Each role subclasses `proxy.engine.Engine`.

Start with `roles`, which picks the engine in `mesh`, `ingress` or `egress`.
"""
