"""Peering with other clusters: tokens, and the stream between two leaders (docs/design/peering.md).

Begin with `session`, which drives one stream. `links` keeps one session per peer. `admission`, `outbox`,
`inbox` and `freshness` make the decisions, without IO.
"""
