"""Sans-IO. What a proxy can obey. These rules stand nowhere else.

The API refuses a write by them, a cluster refuses what a peer sends by them, and `usable` applies them to
each configuration before a sidecar or an xDS client gets it. A refusal never repeats a header's value.
"""
