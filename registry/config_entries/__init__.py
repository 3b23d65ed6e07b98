"""Config entries. Each kind is a class whose fields declare their parser, limits and documentation. Sans-IO.

Read `kinds.py` first: it lists the kinds. `schema.py` converts any kind from and to JSON.
`registry/discovery_chain` combines entries into routes, and `registry/mesh` compiles them for each proxy.
"""
