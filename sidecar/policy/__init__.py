"""A sidecar's decisions: authorising, routing, balancing, ejecting and retrying. Sans-IO.

Begin with `compile`, which turns the registry's resources into a Snapshot. `routing` decides about outbound
requests, `admit` about inbound requests, and `failures` about retries. Time and randomness are arguments.
"""
