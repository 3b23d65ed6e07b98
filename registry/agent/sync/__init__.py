"""Keeps an agent and the servers in step.

Start with `local_log`, which holds the node's own state. `plan` compares that state with the catalog, and
`anti_entropy` sends the difference. `forward` sends all other requests to a server from `server_list`.
"""
