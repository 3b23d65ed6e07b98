"""Callers with each kind of proof, and their gRPC calls."""

from dataclasses import dataclass

import grpc
import orjson

from tests.support.control_plane import grpc_calls
from tests.support.control_plane.acl_registry import bootstrap, make
from tests.support.control_plane.mesh_streams import csr, proxy_hello
from tests.support.control_plane.registry import Client
from weft.identity.credential import Credential
from weft.pb.mesh.v1 import mesh_pb2
from weft.pb.registration.v1 import registration_pb2

REGISTER = "/weft.registration.v1.Registration/Register"

REQUESTS = {
    "/weft.mesh.v1.Mesh/SignCertificate": lambda: mesh_pb2.SignCertificateRequest(csr_der=csr()),
    "/weft.mesh.v1.Mesh/Subscribe": proxy_hello,
    REGISTER: lambda: registration_pb2.RegisterRequest(
        definition_json=orjson.dumps({"Name": "web", "Port": 80})
    ),
    "/weft.registration.v1.Registration/RevokeCredential": lambda: registration_pb2.RevokeCredentialRequest(
        service_id="web"
    ),
}


@dataclass(frozen=True)
class Who:
    """Callers, by what they send as metadata: tokens that read and write `web`, and credentials."""

    read: str
    write: str
    web: Credential
    withdrawn: Credential


async def callers(client: Client) -> Who:
    """With a service `web` registered, and one more instance whose credential was withdrawn."""
    management, made = await bootstrap(client), {}
    for access in ("read", "write"):
        rules = f'service "web" {{ policy = "{access}" }}'
        await make(client, management, "/v1/acl/policy", {"Name": access, "Rules": rules})
        token = await make(client, management, "/v1/acl/token", {"Policies": [{"Name": access}]})
        made[access] = token["SecretID"]
    credentials = []
    for name in ("old", "web"):
        _, _, body = await client.call(
            "PUT",
            "/v1/agent/service/register?credential",
            {"Name": name, "Port": 80, "Connect": {"SidecarService": {}}},
            X_Consul_Token=management,
        )
        credentials.append(Credential.from_json(body))
    await client.call("PUT", "/v1/agent/service/deregister/old", X_Consul_Token=management)
    return Who(made["read"], made["write"], credentials[1], credentials[0])


async def call(client: Client, path: str, *metadata: tuple[str, str]) -> tuple[grpc.StatusCode, str]:
    """What the server says to a call with its first message only; a stream that goes on is OK."""
    async with client.channel() as channel:
        told = await grpc_calls.call(channel, path, REQUESTS[path](), *metadata)
    return told.code, told.details
