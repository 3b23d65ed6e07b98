"""The authentication that each gRPC method needs. A method missing from RULES is not served.

A test checks that RULES is complete.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto


class Proof(Enum):
    """How a caller authenticates. The servicer checks this before anything else."""

    TOKEN = auto()  # an ACL token with rights to the requested resource
    CREDENTIAL = auto()  # an instance's credential, valid only for that instance
    CERTIFICATE = auto()  # an agent's certificate, valid only for its node
    SERVER = auto()  # another server of this cluster, which proves itself with the operator's key
    PEER = auto()  # a peer's server, which presents a peering token or the stream's secret


@dataclass(frozen=True, slots=True)
class Rule:
    """A method's authentication. With `writes`, every call is audited; otherwise only denied calls are."""

    proof: Proof
    writes: bool = False


RULES: Mapping[str, Rule] = {
    "/weft.mesh.v1.Mesh/SignCertificate": Rule(Proof.CREDENTIAL, writes=True),
    "/weft.mesh.v1.Mesh/Subscribe": Rule(Proof.CREDENTIAL),
    "/weft.mesh.v1.Mesh/Observe": Rule(Proof.CREDENTIAL),
    "/weft.registration.v1.Registration/Register": Rule(Proof.TOKEN, writes=True),
    "/weft.registration.v1.Registration/Deregister": Rule(Proof.TOKEN, writes=True),
    "/weft.registration.v1.Registration/RevokeCredential": Rule(Proof.TOKEN, writes=True),
    "/weft.server.v1.Servers/Report": Rule(Proof.SERVER),
    "/weft.server.v1.Servers/Proxies": Rule(Proof.SERVER),
    "/weft.server.v1.Servers/ReportAgents": Rule(Proof.SERVER),
    "/weft.server.v1.Servers/Tap": Rule(Proof.SERVER),
    "/weft.agent.v1.Agents/Renew": Rule(Proof.CERTIFICATE, writes=True),
    "/weft.agent.v1.Agents/Lease": Rule(Proof.CERTIFICATE),
    "/weft.peering.v1.Peering/Establish": Rule(Proof.PEER, writes=True),
    "/weft.peering.v1.Peering/Exchange": Rule(Proof.PEER),
}
