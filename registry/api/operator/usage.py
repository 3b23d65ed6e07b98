"""`/v1/operator/usage` and `/v1/operator/keyring`."""

from collections import Counter

from weft.answers import operator as answers

from ...catalog.servers import SERVER_SERVICE
from ...catalog.state import State
from ...catalog.tables.nodes import NODES
from ...catalog.tables.services import SERVICES, read_service_names
from ..http import parameters
from ..http.blocking import await_consistency
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import INTERNAL
from ..http.permission import (
    KEYRING_READ,
    KEYRING_WRITE,
    OPERATOR_READ,
)
from ..http.respond import Reply
from ..http.route import with_meta

_MESH_KINDS = (
    *("connect-native", "connect-proxy", "mesh-gateway"),
    *("api-gateway", "ingress-gateway", "terminating-gateway"),
)
NO_KEYRING = (
    "there is no gossip keyring: servers authenticate with certificates; renew those instead (weft tls)"
)

ROUTES = Routes("operator")


@ROUTES.add("GET /v1/operator/usage", OPERATOR_READ, answers.Usage, parameters.CONSISTENT, with_meta)
async def usage(call: Call) -> Reply:
    """Count nodes and services."""
    await await_consistency(call.parts.log, call.query.consistency(call.headers))  # for ?consistent
    state = call.parts.log.view()
    counts = {call.parts.datacenter: count(state)}
    has_leader = bool(call.parts.log.status().leader)
    return call.json(answers.Usage(Usage=counts, Index=state.index, KnownLeader=has_leader))


def count(state: State) -> answers.Counts:
    """Counts nodes, services and instances. Billable instances exclude proxies, gateways and servers."""
    kinds = Counter("connect-native" if row.connect_native else row.kind for row in state[SERVICES].values())
    billable = sum(1 for row in state[SERVICES].values() if not row.kind and row.id != SERVER_SERVICE)
    return {
        "Nodes": len(state[NODES]),
        "Services": len(read_service_names(state).rows),
        "ServiceInstances": len(state[SERVICES]),
        "ConnectServiceInstances": {kind: kinds[kind] for kind in _MESH_KINDS},
        "BillableServiceInstances": billable,
    }


@ROUTES.add("GET /v1/operator/keyring", KEYRING_READ, None, INTERNAL, with_meta)
@ROUTES.add("POST /v1/operator/keyring", KEYRING_WRITE, None, INTERNAL)
@ROUTES.add("PUT /v1/operator/keyring", KEYRING_WRITE, None, INTERNAL)
@ROUTES.add("DELETE /v1/operator/keyring", KEYRING_WRITE, None, INTERNAL)
async def keyring(_call: Call) -> Reply:
    """Answer 400, because there is no gossip keyring."""
    raise BadRequest(NO_KEYRING)
