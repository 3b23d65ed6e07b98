"""The runner is the process of `weft run`: it owns the application, and keeps a proxy running beside it.

Each service pays for what this package imports. So it has no asyncio, no dataclasses and no library. Begin
with `runner.py`.
"""
