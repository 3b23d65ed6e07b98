"""The basics that belong to no subject: errors, tasks, clocks, text, files and outgoing connections.

The kernel imports no other package of Weft. Begin with `errors.py` and `aio.py`.
"""
