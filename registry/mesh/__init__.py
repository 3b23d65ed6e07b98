"""Compiles the catalog into the configuration of one proxy. Begin with `compile`. Sans-IO.

`inbound` and `outbound` compile the two directions. `exports`, `imports` and `linking` deal with peers.
"""
