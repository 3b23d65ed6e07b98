"""Errors, limits, SPIFFE ids, TLS, file and text readers, logs and tasks, for all of Weft.

The kernel imports no other top-level package of Weft. Begin with `errors.py` and `aio.py`.
"""
