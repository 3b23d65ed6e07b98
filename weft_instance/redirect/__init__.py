"""The nftables rules of a transparent proxy, and the process that holds them. Begin with `rules.py`."""
