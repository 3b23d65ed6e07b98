"""Real requests for the gRPC methods, in each colour."""

from collections.abc import Callable, Mapping
from typing import Any

import orjson

from tests.registry.access.populated_registry import MANAGEMENT
from tests.registry.access.requests import SERVICE_WRITE
from tests.support.control_plane.enrolment import hello
from tests.support.control_plane.mesh_streams import csr, proxy_hello
from tests.support.control_plane.registry import Client
from weft.identity.credential import Credential
from weft.pb.agent.v1 import agent_pb2
from weft.pb.mesh.v1 import mesh_pb2, observe_pb2
from weft.pb.peering.v1 import peering_pb2
from weft.pb.registration.v1 import registration_pb2
from weft.pb.server.v1 import server_pb2

TOKEN_KEY = "x-consul-token"


def definition(colour: str) -> bytes:
    return orjson.dumps({"ID": f"{colour}-new", "Name": f"{colour}-svc", "Port": 1})


def measured(colour: str) -> observe_pb2.Observation:
    ended = [observe_pb2.Ended(status_class=2, grpc_status=0, requests=1)]
    side = observe_pb2.Measurement.SIDE_OUTBOUND
    calls = [observe_pb2.Measurement(side=side, peer=f"{colour}-svc", ended=ended)]
    return observe_pb2.Observation(measurements=observe_pb2.Measurements(calls=calls))


MESH, REGISTRATION = "/weft.mesh.v1.Mesh", "/weft.registration.v1.Registration"
SERVERS, AGENTS = "/weft.server.v1.Servers", "/weft.agent.v1.Agents"
REQUESTS: Mapping[str, tuple[str, Callable[[str], Any]]] = {
    f"{MESH}/SignCertificate": (
        "credential:read",
        lambda _: mesh_pb2.SignCertificateRequest(csr_der=csr()),
    ),
    f"{MESH}/Subscribe": ("credential:read", lambda _: proxy_hello()),
    f"{MESH}/Observe": ("credential:read", measured),
    f"{REGISTRATION}/Register": (
        SERVICE_WRITE,
        lambda colour: registration_pb2.RegisterRequest(definition_json=definition(colour)),
    ),
    f"{REGISTRATION}/Deregister": (
        SERVICE_WRITE,
        lambda colour: registration_pb2.DeregisterRequest(service_id=f"{colour}-here"),
    ),
    f"{REGISTRATION}/RevokeCredential": (
        SERVICE_WRITE,
        lambda colour: registration_pb2.RevokeCredentialRequest(service_id=f"{colour}-here"),
    ),
    f"{SERVERS}/Meet": ("server:read", lambda _: agent_pb2.Rival()),
    f"{SERVERS}/Roots": ("server:read", lambda _: server_pb2.RootsRequest()),
    f"{SERVERS}/Proxies": ("server:read", lambda _: server_pb2.ProxiesRequest()),
    f"{SERVERS}/Report": (
        "server:read",
        lambda colour: server_pb2.ReportRequest(
            calls=[server_pb2.CallTally(source=f"{colour}-svc", destination="amber-svc", ended=1)]
        ),
    ),
    f"{SERVERS}/ReportAgents": ("server:read", lambda _: server_pb2.ReportAgentsRequest()),
    f"{SERVERS}/Tap": (
        "server:read",
        lambda colour: server_pb2.TapRequest(service=f"{colour}-svc", query="seconds=1"),
    ),
    f"{AGENTS}/Renew": ("certificate:read", lambda _: agent_pb2.RenewRequest(csr_der=csr())),
    f"{AGENTS}/Lease": ("certificate:read", lambda _: hello()),
    "/weft.peering.v1.Peering/Establish": ("peer:read", lambda _: peering_pb2.EstablishRequest()),
    "/weft.peering.v1.Peering/Exchange": ("peer:read", lambda _: peering_pb2.Frame(open=peering_pb2.Open())),
}
"""By method: what it takes, and a request about a colour."""


async def credential(client: Client, colour: str) -> Credential:
    connect = {"SidecarService": {"Checks": []}}  # a check would write its status during a later request
    again = {"ID": f"{colour}-here", "Name": f"{colour}-svc", "Port": 8100, "Connect": connect}
    path = "/v1/agent/service/register?credential"
    _, _, body = await client.call("PUT", path, again, X_Consul_Token=MANAGEMENT)
    return Credential.from_json(body)
