"""The last way to manage a cluster without a configured management token cannot be removed."""

import asyncio
import time

import pytest

from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded, bootstrap, guarded_registry
from tests.support.control_plane.registry import running_registry
from tests.support.identity.tokens import public_pem, token

MANAGES = {"Policies": [{"Name": "global-management"}]}
CONFIG = {
    "BoundAudiences": ["*"],
    "JWTValidationPubKeys": [public_pem("p256")],
    "JWTSupportedAlgs": ["ES256"],
}


class Operator:
    """Calls `/v1/acl/` with the token that it holds at the time."""

    def __init__(self, client, secret):
        self.api = Guarded(client)
        self.secret = secret

    async def make(self, path, body):
        return await self.api.told("PUT", f"/v1/acl/{path}", body, self.secret)

    async def status(self, method, path, body=None):
        return (await self.api.call(method, f"/v1/acl/{path}", body, self.secret))[0]

    async def own_path(self):
        return f"token/{(await self.api.told('GET', '/v1/acl/token/self', None, self.secret))['AccessorID']}"

    async def change_token(self, row):
        assert await self.status("DELETE", await self.own_path()) == 200
        self.secret = row["SecretID"]


@pytest.fixture
async def operator():
    async with running_registry(acl=AclSettings()) as client:
        yield Operator(client, await bootstrap(client))


async def test_the_last_lasting_token_stays(operator):
    own = await operator.own_path()
    await operator.make("token", MANAGES | {"ExpirationTTL": "1h"})
    assert await operator.status("DELETE", own) == 409
    assert await operator.status("PUT", own, {"Description": "no policies"}) == 409
    assert await operator.status("PUT", own, MANAGES | {"Description": "harmless"}) == 200
    await operator.change_token(await operator.make("token", MANAGES))


async def deletion_refusal(operator, path):
    query = path.replace("token/", "accessor/").replace("/", "=")
    route = f"/v1/internal/ui/acl-deletion?{query}"
    return (await operator.api.told("GET", route, None, operator.secret))["Refusal"]


async def test_ui_learns_what_the_last_manager_depends_on(operator):
    assert "leave nobody" in await deletion_refusal(operator, await operator.own_path())
    policy = await operator.make("policy", {"Name": "admin", "Rules": 'acl = "write"'})
    role = await operator.make("role", {"Name": "admin", "Policies": [{"Name": "admin"}]})
    heir = await operator.make("token", {"Roles": [{"Name": "admin"}]})
    paths = f"policy/{policy['ID']}", f"role/{role['ID']}"
    for path in *paths, await operator.own_path():
        assert await deletion_refusal(operator, path) == ""
    await operator.change_token(heir)
    for path in paths:
        assert "leave nobody" in await deletion_refusal(operator, path)
        assert await operator.status("DELETE", path) == 409


async def test_ui_learns_that_the_configured_token_stays():
    async with guarded_registry() as guarded:
        operator = Operator(guarded.client, MANAGEMENT)
        assert "servers' own file" in await deletion_refusal(operator, await operator.own_path())


async def test_of_two_managers_that_leave_at_once_one_stays(operator):
    other = Operator(operator.api.client, (await operator.make("token", MANAGES))["SecretID"])
    deletions = [manager.status("DELETE", await manager.own_path()) for manager in (operator, other)]
    assert sorted(await asyncio.gather(*deletions)) == [200, 409]


async def test_the_only_role_and_policy_stay(operator):
    policy = await operator.make("policy", {"Name": "admin", "Rules": 'acl = "write"'})
    role = await operator.make("role", {"Name": "admins", "Policies": [{"Name": "admin"}]})
    await operator.change_token(await operator.make("token", {"Roles": [{"Name": "admins"}]}))
    for path, body in (
        (f"policy/{policy['ID']}", policy | {"Rules": 'acl = "read"'}),
        (f"policy/{policy['ID']}", policy | {"Datacenters": ["elsewhere"]}),
        (f"role/{role['ID']}", role | {"Policies": []}),
    ):
        assert await operator.status("PUT", path, body) == 409
        assert await operator.status("DELETE", path) == 409


async def test_the_only_login_stays(operator):
    role = await operator.make("role", MANAGES | {"Name": "admins"})
    method = await operator.make("auth-method", {"Name": "corp", "Type": "jwt", "Config": CONFIG})
    rule = await operator.make(
        "binding-rule", {"AuthMethod": "corp", "BindType": "role", "BindName": "admins"}
    )
    login = {"AuthMethod": "corp", "BearerToken": token({"iat": int(time.time())})}
    await operator.change_token(await operator.api.told("POST", "/v1/acl/login", login, ""))
    for path, body in (
        (f"role/{role['ID']}", role | {"Name": "renamed"}),
        (f"binding-rule/{rule['ID']}", rule | {"BindName": "others"}),
        ("auth-method/corp", method | {"Config": CONFIG | {"JWTSupportedAlgs": ["RS256"]}}),
    ):
        assert await operator.status("PUT", path, body) == 409
        assert await operator.status("DELETE", path) == 409
    more = CONFIG | {"ClaimMappings": {"sub": "name"}}
    assert await operator.status("PUT", "auth-method/corp", method | {"Config": more}) == 200
    assert await operator.status("POST", "logout") == 200


async def test_a_configured_token_cannot_seem_to_lose_its_rights():
    async with guarded_registry() as api:
        other = await api.told("PUT", "/v1/acl/token", MANAGES)
        operator = Operator(api.client, other["SecretID"])
        own = f"token/{(await api.told('GET', '/v1/acl/token/self'))['AccessorID']}"
        assert await operator.status("DELETE", own) == 409
        assert await operator.status("PUT", own, {"Description": "no policies"}) == 409
        assert await operator.status("PUT", own, MANAGES | {"Description": "harmless"}) == 200
        assert await operator.status("DELETE", await operator.own_path()) == 200
