"""The command line. It may import every other root. Begin with `entry.py` and `program.py`.

Imports of `registry`, `sidecar`, `ca` and `translators` stand inside functions, so commands start quickly.
"""
