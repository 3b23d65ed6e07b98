"""Finds the route of a path. The responses 404, 405 and OPTIONS derive from the table.

A final `:name` matches the rest of the path, including slashes, which check and service ids may contain.
"""

import re
from collections.abc import Iterable, Mapping

from weft.kernel.codes import Code

from .http.errors import MethodNotAllowed, NotFound
from .http.route import Route

WITHOUT_V1 = "Invalid URL path: if attempting to use the HTTP API, ensure the path starts with '/v1/'\n"
UNKNOWN = "Invalid URL path: not a recognized HTTP API endpoint\n"


class Paths:
    """A set of routes' paths. An exact path wins over a prefix, and a longer prefix over a shorter one."""

    def __init__(self, paths: Iterable[str]) -> None:
        parted = [path.partition(":") for path in paths]
        self._exact = frozenset(path for path, colon, _ in parted if not colon)
        longest_first = sorted((prefix for prefix, colon, _ in parted if colon), key=len, reverse=True)
        self.prefix_of = re.compile("|".join(map(re.escape, longest_first)) or "(?!)").match

    def __contains__(self, path: str) -> bool:
        return path in self._exact or self.prefix_of(path) is not None


class RouteTable:
    def __init__(self, routes: tuple[Route, ...]) -> None:
        self._exact: dict[str, dict[str, Route]] = {}
        self._prefixes: dict[str, dict[str, Route]] = {}
        for route in routes:
            prefix, colon, _ = route.path.partition(":")
            methods = (self._prefixes if colon else self._exact).setdefault(prefix, {})
            methods[route.method] = route
        self._paths = Paths(route.path for route in routes)

    def find(self, path: str) -> tuple[Mapping[str, Route], str]:
        """Returns the path's routes by method, and the path's parameter. Raises NotFound."""
        if path in self._exact:
            return self._exact[path], ""
        if prefix := self._paths.prefix_of(path):
            return self._prefixes[prefix[0]], path[prefix.end() :]
        raise NotFound(UNKNOWN if path.startswith("/v1/") else WITHOUT_V1).with_code(Code.UNKNOWN_ENDPOINT)

    def has_path(self, path: str) -> bool:
        return path in self._paths

    def route(self, method: str, path: str) -> tuple[Route, str]:
        """Returns the route and the path's parameter. Raises NotFound, MethodNotAllowed."""
        methods, name = self.find(path)
        if method not in methods:
            raise MethodNotAllowed(method, sorted(methods))
        return methods[method], name
