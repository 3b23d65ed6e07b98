"""Limits on the callers' request rates, connections and blocking queries.

Every table is bounded, so a flood cannot exhaust memory. Start with `guard.py`, which drives the rest.
"""
