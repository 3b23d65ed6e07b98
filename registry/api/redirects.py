"""HTTP 301 redirects to the canonical form of an API path, such as from `/v1/kv` to `/v1/kv/`.

Go's HTTP server sends them, so Consul's clients rely on them without knowing it.
"""

import posixpath

from yarl import URL

from .http.respond import Reply
from .route_table import Paths
from .server_paths import CATALOG_READS, OTHERS

_DECLARED = (*CATALOG_READS, *OTHERS)
_PATHS = Paths(_DECLARED)
_WITHOUT_SLASH = frozenset(
    parent for path in _DECLARED if (parent := path.partition("/:")[0]) != path and parent not in _PATHS
)


def redirect(url: URL) -> Reply | None:
    """Returns a 301 to the canonical form of a path such as `/v1/kv` or `//v1/status/leader`. Returns None if
    no redirect applies, for example if the path already matches a route."""
    path = url.raw_path
    if not (path in _WITHOUT_SLASH or "//" in path or "/." in path) or path in _PATHS:
        return None
    clean = posixpath.normpath("/" + path.lstrip("/"))
    if clean != "/" and (path.endswith("/") or clean in _WITHOUT_SLASH):
        clean += "/"
    if not (clean in _PATHS or clean.startswith("/v1/")):
        return None
    query = f"?{url.raw_query_string}" if url.raw_query_string else ""
    return Reply(301, b"Moved Permanently", headers={"Location": clean + query})
