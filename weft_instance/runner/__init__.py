"""The runner of `weft run`: it owns the application, and keeps a proxy running. Begin with `runner.py`.

Each service pays for what this package imports. So it has no asyncio, no dataclasses and no library.
"""
