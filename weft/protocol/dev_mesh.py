"""How a client learns that its registry is `weft dev`, where an application may listen on any address."""

DEV_HEADER = "X-Weft-Dev"
"""A response header of `/v1/status/peers`, which needs no token, and which agents forward."""
