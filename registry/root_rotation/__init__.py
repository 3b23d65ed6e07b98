"""The rotation of the servers' root. `docs/design/cluster.md` gives its reasons."""
