"""The composition roots. Begin with `server` (`weft server` and `weft dev`) or `agent` (`weft agent`).

`server_components` wires a server, `settings` configures it, and `leader_loop` does the leader's periodic
work. The other files are steps of the start.
"""
