"""Rotates the root CA of the servers' own TLS certificates. `docs/design/cluster.md` gives the reasons."""
