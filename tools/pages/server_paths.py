"""The paths of a server's routes, for an agent."""

from collections.abc import Set
from pathlib import Path

from registry import api
from registry.api.http.route import Requires
from registry.api.routes import ROUTES

MODULE = Path(api.__file__).with_name("server_paths.py")
_HEAD = '''"""The paths of a server's routes. An agent needs them, but does not load the routes' code.

`make pages` writes this file.
"""
'''


def render() -> str:
    reads = {route.path for route in ROUTES if route.method == "GET" and route.needs is Requires.STATE}
    others = {route.path for route in ROUTES} - reads
    return _HEAD + _constant("CATALOG_READS", reads) + _constant("OTHERS", others)


def _constant(name: str, paths: Set[str]) -> str:
    lines = "".join(f'    "{path}",\n' for path in sorted(paths))
    return f"\n{name} = (\n{lines})\n"
