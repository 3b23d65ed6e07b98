"""Errors, limits, SPIFFE ids, TLS, file and text readers, logs and tasks, for every root.

The kernel imports no other root. Begin with `errors.py` and `aio.py`.
"""
