"""Decides from measurements whether a canary advances, waits or rolls back. Read `decide.py` first.

`config_entries/canary.py` defines the config entry, and `catalog/cross_table/canaries.py` has the commands.
"""
