"""`GET /v1/openapi.json`. A server builds the document only when a client asks for it."""

import asyncio
import threading
from typing import Annotated

from weft.answers import Json

from ..http.compression import CompressibleBody
from ..http.declare import Routes
from ..http.handling import Call
from ..http.parameters import PRETTY
from ..http.permission import OPEN
from ..http.respond import JSON_TYPE, Reply, json_bytes

ROUTES = Routes("operator")
_BUILDING = threading.Lock()
_built: dict[bool, CompressibleBody] = {}


@ROUTES.add("GET /v1/openapi.json", OPEN, Annotated[Json, "An OpenAPI 3.0 document."])
async def serve(call: Call) -> Reply:
    """Read this description."""
    pretty = PRETTY.of(call.query)
    body = _built[pretty] if pretty in _built else await asyncio.to_thread(_build, pretty)
    return Reply(200, body.plain, JSON_TYPE, encoded=body)


def _build(pretty: bool) -> CompressibleBody:
    from .. import routes
    from .document import document

    with _BUILDING:
        if pretty not in _built:
            _built[pretty] = CompressibleBody(json_bytes(document(routes.ROUTES), pretty=pretty))
    return _built[pretty]
