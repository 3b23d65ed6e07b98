"""Brings the catalog's changes to the proxies of one server. docs/design/pushes.md gives the reasons.

`inputs` says what a proxy depends on, `fanout` finds those that a change concerns, and `queue` orders them.
`session` and `deltas` make the messages. `pusher` runs it all on the event loop.
"""
