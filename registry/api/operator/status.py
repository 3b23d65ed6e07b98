"""`/v1/status/*` and the page at `/`."""

from weft.identity.credential import ADDRESSES_HEADER
from weft.protocol.dev_mesh import DEV_HEADER

from ..http.handling import Call
from ..http.respond import Reply


async def leader(call: Call) -> Reply:
    """Returns the leader's address, or "" while there is no leader."""
    return call.json(call.parts.log.status().leader)


async def peers(call: Call) -> Reply:
    """Returns the servers' Raft addresses. A header lists the gRPC addresses that sidecars connect to."""
    for_sidecars = ",".join(call.parts.server.cluster_info.to_pb().grpc_addresses)
    of_dev = {DEV_HEADER: "true"} if call.parts.server.is_dev else {}
    return call.json(list(call.parts.log.status().peers), {ADDRESSES_HEADER: for_sidecars, **of_dev})


async def index_page(_call: Call) -> Reply:
    return Reply(
        body=b"The web UI is at /ui/, unless --no-ui turns it off.\n"
        b"The HTTP API is under /v1/, and /v1/openapi.json describes it.\n"
        b"The manual is the folder docs/ of the sources, and `weft --help` lists the commands.\n"
    )
