"""Collects the sidecars' reports.

Start with `aggregator.py`. `proxies.py`, `taps.py` and `scrapes.py` inspect the connected sidecars.
"""
