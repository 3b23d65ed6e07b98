"""Tells what the sidecars would do with a request, for `weft explain` and the web UI. Sans-IO.

Begin with `request.py`. `decisions.py` runs the code of `sidecar/policy/`, so an explanation cannot differ
from a decision. No sidecar imports this package.
"""
