"""Watches a change of config entries, and undoes it if it does harm. Read `runner.py` first."""
