"""The command line. Begin with `entry.py` and `program.py`.

Imports of `registry`, `sidecar` and `ca` stand inside functions, so commands start quickly.
"""
