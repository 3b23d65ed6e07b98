"""Collects the sidecars' reports, and runs the canaries and experiments that depend on them."""
