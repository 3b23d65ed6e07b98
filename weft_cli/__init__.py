"""The command line. It may import every other root. Begin with `program.py`.

Imports of `registry`, `sidecar`, `ca` and `translators` stand inside functions, so commands start quickly.
"""
