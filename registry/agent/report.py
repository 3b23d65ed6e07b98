"""`GET /v1/agent/membership`: the state of this agent's membership in its cluster.

The answer matters most when no server can check a token. So it needs no token, and only local programs get
it.
"""

from collections.abc import Sequence

from weft.answers.agent import Membership
from weft.kernel.timestamps import rfc3339_ms
from weft.kernel.troubles import TROUBLES

from ..api.agent.membership import REPORT
from ..api.agent.troubles import render_troubles
from ..catalog.tables.nodes import Node
from .join.member import Member
from .join.membership_state import MembershipStatus, State
from .sync.server_client import ServerClient

PATH = REPORT.path


def report(
    node: Node,
    trust_domain: str,
    member: Member | None,
    seeds: Sequence[str],
    servers: ServerClient,
    file: str,
) -> Membership:
    """Builds the response to `GET /v1/agent/membership`: the agent's state, its reason and a remedy.

    `file` is where an agent without a join token stores the trust domain.
    """
    standing = MembershipStatus(State.NO_LEASE, "this agent has not joined with a token")
    remedy = ""
    membership = member.keepalive.membership if member else None
    addresses = servers.server_list.addresses
    foreign = {address: reason for address, reason in servers.foreign_servers.items() if address in addresses}
    if member:
        standing = member.status
        remedy = member.remedy
    elif len(foreign) == len(addresses):
        standing = MembershipStatus(State.FOREIGN, next(iter(foreign.values())))
        remedy = (
            f"restore this agent's cluster there; to change to the other cluster, restart it without {file}"
        )
    return {
        "State": str(standing.state),
        "Reason": standing.reason,
        "Remedy": remedy,
        "Node": node.name,
        "Datacenter": node.datacenter,
        "TrustDomain": trust_domain,
        "Address": node.address,
        "CertificateEnds": rfc3339_ms(membership.not_after_s * 1000) if membership else "",
        "LeaseAt": member.keepalive.lease_server if member else "",
        "ClockAheadSeconds": round(member.keepalive.clock_ahead_s) if member else 0,
        "Ephemeral": bool(member and member.is_ephemeral),
        "Troubles": render_troubles(TROUBLES.current(), node.name, "agent"),
        "Servers": {
            "Configured": list(seeds),
            "HTTPS": sorted(addresses),
            "GRPC": list(membership.grpc_addresses) if membership else [],
            "Agent": list(membership.agent_addresses) if membership else [],
            "Foreign": sorted(foreign),
        },
    }
