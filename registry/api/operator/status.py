"""`/v1/status/*` and the page at `/`."""

from typing import Annotated

from weft.identity.credential import ADDRESSES_HEADER
from weft.protocol.dev_mesh import DEV_HEADER

from ..http.declare import Routes
from ..http.handling import Call
from ..http.operation import INTERNAL, Header, Text
from ..http.permission import (
    OPEN,
)
from ..http.respond import Reply

ROUTES = Routes("operator")


@ROUTES.add("GET /v1/status/leader", OPEN, Annotated[str, "Empty while there is no leader."])
async def leader(call: Call) -> Reply:
    """Read the leader's address."""
    return call.json(call.parts.log.status().leader)


@ROUTES.add("GET /v1/status/peers", OPEN, list[str], Header(ADDRESSES_HEADER), Header(DEV_HEADER))
async def peers(call: Call) -> Reply:
    """List the servers' Raft addresses."""
    for_sidecars = ",".join(call.parts.server.cluster_info.to_pb().grpc_addresses)
    of_dev = {DEV_HEADER: "true"} if call.parts.server.is_dev else {}
    return call.json(list(call.parts.log.status().peers), {ADDRESSES_HEADER: for_sidecars, **of_dev})


@ROUTES.add("GET /", OPEN, Text, INTERNAL)
async def index_page(_call: Call) -> Reply:
    """Read the front page."""
    return Reply(
        body=b"The web UI is at /ui/, unless --no-ui turns it off.\n"
        b"The HTTP API is under /v1/, and /v1/openapi.json describes it.\n"
        b"The manual is the folder docs/ of the sources, and `weft --help` lists the commands.\n"
    )
