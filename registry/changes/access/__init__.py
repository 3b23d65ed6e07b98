"""Compares the access controls ("guards") before and after a config change. Read `compare.py` first.

Intentions, JWT requirements and external authorizers are guards. Plans and writes warn when one is weakened.
"""
