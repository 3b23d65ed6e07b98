"""The authentication that each gRPC method needs. A method missing from RULES is not served.

A test checks that RULES is complete.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto


class AuthKind(Enum):
    """How a caller authenticates. The servicer checks this before anything else."""

    TOKEN = auto()  # an ACL token with rights to the requested resource
    CREDENTIAL = auto()  # an instance's credential, valid only for that instance
    CERTIFICATE = auto()  # an agent's certificate, valid only for its node
    SERVER = auto()  # another server of this cluster, which proves itself with the operator's key
    PEER = auto()  # a peer's server, which presents a peering token or the stream's secret


@dataclass(frozen=True, slots=True)
class MethodRule:
    """A method's authentication. With `writes`, every call is audited; otherwise only denied calls are."""

    proof: AuthKind
    writes: bool = False


RULES: Mapping[str, MethodRule] = {
    "/weft.mesh.v1.Mesh/SignCertificate": MethodRule(AuthKind.CREDENTIAL, writes=True),
    "/weft.mesh.v1.Mesh/Subscribe": MethodRule(AuthKind.CREDENTIAL),
    "/weft.mesh.v1.Mesh/Observe": MethodRule(AuthKind.CREDENTIAL),
    "/weft.registration.v1.Registration/Register": MethodRule(AuthKind.TOKEN, writes=True),
    "/weft.registration.v1.Registration/Deregister": MethodRule(AuthKind.TOKEN, writes=True),
    "/weft.registration.v1.Registration/RevokeCredential": MethodRule(AuthKind.TOKEN, writes=True),
    "/weft.server.v1.Servers/Report": MethodRule(AuthKind.SERVER),
    "/weft.server.v1.Servers/Proxies": MethodRule(AuthKind.SERVER),
    "/weft.server.v1.Servers/ReportAgents": MethodRule(AuthKind.SERVER),
    "/weft.server.v1.Servers/Meet": MethodRule(AuthKind.SERVER),
    "/weft.server.v1.Servers/Roots": MethodRule(AuthKind.SERVER),
    "/weft.server.v1.Servers/Tap": MethodRule(AuthKind.SERVER),
    "/weft.agent.v1.Agents/Renew": MethodRule(AuthKind.CERTIFICATE, writes=True),
    "/weft.agent.v1.Agents/Lease": MethodRule(AuthKind.CERTIFICATE),
    "/weft.peering.v1.Peering/Establish": MethodRule(AuthKind.PEER, writes=True),
    "/weft.peering.v1.Peering/Exchange": MethodRule(AuthKind.PEER),
}
