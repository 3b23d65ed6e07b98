"""Collects the sidecars' reports, and runs the canaries and experiments that depend on them.

Start with `aggregator.py`. `proxies.py`, `taps.py` and `scrapes.py` inspect the connected sidecars.
"""
