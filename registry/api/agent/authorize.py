"""`POST /v1/agent/connect/authorize`: may the holder of this certificate call this service?"""

from typing import Annotated, TypedDict

from weft.answers.intentions import ConnectionDecision
from weft.answers.marks import NEEDED, Reading
from weft.identity.spiffe import InvalidSpiffeId, SpiffeId
from weft.protocol.peers import qualified

from ...acl.access import Access
from ...catalog.state import State
from ...catalog.tables.peerings import established_peers
from ...intentions import match as matching
from ...mesh.access import guarded_ports, guards_between
from ...mesh.exports import is_exported
from ..http.declare import Routes
from ..http.errors import BadRequest
from ..http.handling import Call
from ..http.operation import Rights
from ..http.permission import IN_HANDLER
from ..http.respond import Reply

ROUTES = Routes("intentions")


@Reading(ignores=("Namespace", "Partition"))
class ConnectionRequest(TypedDict):
    Target: Annotated[str, NEEDED, "The called service."]
    ClientCertURI: Annotated[str, NEEDED, "The caller's SPIFFE id."]
    ClientCertSerial: Annotated[str, "Ignored."]  # Weft revokes by instance, not by serial number


@ROUTES.add(
    "POST /v1/agent/connect/authorize",
    IN_HANDLER,
    ConnectionDecision,
    Rights("`service:write` on the target"),
)
async def authorize(call: Call, body: ConnectionRequest) -> Reply:
    """Authorize a connection.

    An intention with `Permissions` counts as a denial.
    """
    target = body["Target"]
    if not target:
        raise BadRequest("Target service must be specified")
    call.caller.require("service", target, Access.WRITE)
    if not body["ClientCertURI"]:
        raise BadRequest("ClientCertURI must be specified")
    try:
        caller = SpiffeId.parse(body["ClientCertURI"])
    except InvalidSpiffeId:
        raise BadRequest("ClientCertURI not a valid Connect identifier") from None
    allowed, reason = decide(call.parts.log.view(), caller, target, default_allow=call.parts.default_allow)
    return call.json(ConnectionDecision(Authorized=allowed, Reason=reason))


def decide(state: State, caller: SpiffeId, target: str, *, default_allow: bool) -> tuple[bool, str]:
    peer = next(
        (peering.name for peering in established_peers(state) if peering.trust_domain == caller.trust_domain),
        "",
    )
    if not peer and (state.cluster is None or caller.trust_domain != state.cluster.trust_domain):
        return False, f"Identity from an external trust domain: {caller.trust_domain}"
    if peer and not is_exported(state, peer, target):
        return False, f"{target} is not exported to the peer {peer}"
    source = qualified(caller.service, peer)
    decision = matching.check(state, source, target, default_allow=default_allow).rows
    if decision.allowed:
        for port in sorted(guarded_ports(state, target)):
            for guard in guards_between(state, source, target, port, default_allow):
                return False, f"At {target}, {guard} applies per request, not per connection"
    row = decision.intention
    if row is None and peer:
        return False, f"No intention names this service of the peer {peer}; calls between clusters need one"
    if row is None:
        return decision.allowed, "No intention matches; the default intention policy decides"
    pair = f"{row.source} => {row.destination}"
    if row.permissions_json:
        return False, f"Matched L7 intention: {pair} applies per request, not per connection"
    return row.allow, f"Matched L4 intention: {'ALLOW' if row.allow else 'DENY'} {pair}"
