"""Deleting a token names what it has obtained, and revokes that unless it is asked not to."""

import json

import pytest

from registry.catalog.cross_table.acl import delete_acl
from registry.catalog.tables.revocations import REVOCATIONS
from registry.identity import credentials
from registry.identity.errors import TokenUnknown
from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from tests.support.control_plane.grpc_calls import Code, call
from tests.support.control_plane.mesh_streams import csr
from tests.support.control_plane.registry import registration, running_registry
from tests.support.real_processes.servers import TOKEN
from weft.identity.credential import Credential
from weft.pb.mesh.v1.mesh_pb2 import SignCertificateRequest
from weft.pb.registration.v1.registration_pb2 import RegisterRequest
from weft.protocol import holders


@pytest.fixture
async def client():
    async with running_registry(acl=AclSettings(management=ManagementToken(TOKEN))) as found:
        yield found


async def new_token(client):
    wish = {"ServiceIdentities": [{"ServiceName": "web"}]}
    made = json.loads(await client.put(f"/v1/acl/token?token={TOKEN}", wish))
    return made["AccessorID"], made["SecretID"]


async def register(client, secret, service_id):
    body = {"ID": service_id, "Name": "web", "Port": 1}
    return Credential.from_json(
        await client.put(f"/v1/agent/service/register?credential&token={secret}", body)
    )


async def sign(client, credential):
    async with client.channel() as line:
        request = SignCertificateRequest(csr_der=csr())
        return (await call(line, "/weft.mesh.v1.Mesh/SignCertificate", request, credential.metadata())).code


async def delete(client, accessor, query=""):
    status, headers, body = await client.call(
        "DELETE", f"/v1/acl/token/{accessor}{query}", X_Consul_Token=TOKEN
    )
    return (status, body, holders.from_headers(headers))


async def test_token_deletion_lists_and_revokes_only_credentials_it_minted(client):
    (accessor, secret), (_, other_secret) = await new_token(client), await new_token(client)
    leaked, kept = await register(client, secret, "web,%1"), await register(client, other_secret, "web-2")
    row = {"Node": "n1", "SkipNodeUpdate": True, "Service": {"ID": "web-3", "Service": "web"}}
    await client.put(f"/v1/catalog/register?credential&token={secret}", row)
    async with client.channel() as line:
        request = RegisterRequest(definition_json=b'{"ID": "web-4", "Name": "web"}')
        await registration(line).Register(request, metadata=[("x-consul-token", secret)])
    leaf = await client.get(f"/v1/agent/connect/ca/leaf/web?token={secret}")
    names = ["dc1/n1/web,%1", "dc1/n1/web-3", "dc1/n1/web-4", "service/web"]

    assert await delete(client, accessor, "?credentials=keep") == (200, b"true", (4, names, 0))
    assert await sign(client, leaked) is Code.OK
    assert await delete(client, accessor) == (200, b"true", (4, names, 0))
    assert (await sign(client, leaked), await sign(client, kept)) == (Code.UNAUTHENTICATED, Code.OK)
    serials = [row.serial for row in client.registry.log.view()[REVOCATIONS].values()]
    assert len(serials) == 2 and int(leaf["SerialNumber"].replace(":", ""), 16) in serials
    assert (await client.get(f"/v1/agent/connect/ca/leaf/web?token={other_secret}"))["CertPEM"] != leaf[
        "CertPEM"
    ]
    assert (await delete(client, accessor, "?credentials=revoke"))[0] == 404


async def test_invalid_credentials_parameter_deletes_nothing(client):
    accessor, _ = await new_token(client)
    assert (await delete(client, accessor, "?credentials=revok"))[0] == 400
    assert await delete(client, accessor) == (200, b"true", (0, [], 0))


async def test_deleted_token_cannot_mint_sidecar_credential(client):
    accessor, _ = await new_token(client)
    row = {"Node": "n1", "SkipNodeUpdate": True, "Service": {"Service": "web"}}
    await client.put(f"/v1/catalog/register?token={TOKEN}", row)
    registry = client.registry
    await registry._writer.propose(lambda stamp: delete_acl(stamp, token=accessor))
    minter = credentials.Credentials(registry._writer, bytes, str, lambda _: (), registry._token_owner)
    with pytest.raises(TokenUnknown):
        await minter.mint("dc1/n1/web", accessor)


def test_credential_holders_header_is_truncated():
    headers = holders.to_headers([f"dc1/node/{number}" for number in range(10_000)], 0)
    total, names, _ = holders.from_headers(headers)
    assert (total, names[-1]) == (10_000, f"dc1/node/{len(names) - 1}")
    assert len(headers[holders.NAMES]) <= holders.NAMES_BYTES_MAX


async def test_holdings_name_the_sessions_of_a_deleted_token(client):
    wish = {"Policies": [{"Name": "global-management"}]}
    made = json.loads(await client.put(f"/v1/acl/token?token={TOKEN}", wish))
    session, _ = [
        json.loads(await client.put(f"/v1/session/create?token={it}", {"Checks": []}))["ID"]
        for it in (made["SecretID"], TOKEN)
    ]
    await delete(client, made["AccessorID"])
    path = f"/v1/acl/holdings?accessor={made['AccessorID']}&token={TOKEN}"
    shown = await client.get(path)
    assert [(it["Ended"], it["Sessions"]) for it in shown["Tokens"]] == [(True, [session])]
    assert not {"session", "token"} & {*shown["Unrecorded"]}
    await client.put(f"/v1/session/destroy/{session}?token={TOKEN}", b"")
    assert (await client.get(path))["Tokens"] == []
