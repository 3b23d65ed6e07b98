"""The sidecar's client of the registry. Begin with `subscription`, which receives the configuration.

`identity` builds the TLS contexts. The other modules send reports to the registry.
"""
