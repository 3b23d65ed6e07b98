"""Methods without a rule are not served. What each says to whom is in tests/registry/access/test_grpc.py."""

from dataclasses import dataclass

import grpc
import orjson
import pytest

from registry.processes.settings import AclSettings
from registry.rpc.permission import RULES
from tests.registry.api.acl.test_acl import bootstrap, make
from tests.registry.rpc.test_mesh import csr
from tests.support import grpc_calls
from tests.support.grpc_calls import METHODS, Code
from tests.support.registry import Client, running_registry
from weft.kernel.credential import Credential
from weft.pb.mesh.v1 import mesh_pb2
from weft.pb.registration.v1 import registration_pb2

REGISTER = "/weft.registration.v1.Registration/Register"


def test_every_method_has_a_rule() -> None:
    assert len(METHODS) >= 7
    here = {path for path, it in METHODS.items() if it.containing_service.file.package.startswith("weft.")}
    assert here == set(RULES), "say in registry/rpc/permission.py what the method asks of its caller"


REQUESTS = {
    "/weft.mesh.v1.Mesh/SignCertificate": lambda: mesh_pb2.SignCertificateRequest(csr_der=csr()),
    "/weft.mesh.v1.Mesh/Subscribe": lambda: mesh_pb2.SubscribeRequest(hello=mesh_pb2.Hello()),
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


async def test_a_method_that_is_served_without_a_rule_is_not_there(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_registry(acl=AclSettings()) as client:
        who = await callers(client)
        monkeypatch.delitem(RULES, REGISTER)
        assert (await call(client, REGISTER, ("x-consul-token", who.write)))[0] is Code.UNIMPLEMENTED
