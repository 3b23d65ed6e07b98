"""A registry whose auth method `corp` signs in at a mock provider."""

import json
from contextlib import asynccontextmanager

from registry.identity.management import ManagementToken
from registry.processes.settings import AclSettings
from tests.support.control_plane.acl_registry import MANAGEMENT, Guarded
from tests.support.control_plane.registry import running_registry
from tests.support.identity.mock_oidc import REDIRECT, MockProvider

METHOD = "/v1/acl/auth-method/corp"
CLIENT_FIELDS = {"AuthMethod": "corp", "ClientNonce": "of-this-client"}


class OidcRegistry(Guarded):
    async def post(self, step, **fields):
        status, text = await self.call("POST", f"/v1/acl/oidc/{step}", CLIENT_FIELDS | fields, "")
        return status, json.loads(text) if status < 300 else text

    async def auth_url(self, **fields):
        status, answer = await self.post("auth-url", **{"RedirectURI": REDIRECT} | fields)
        assert status == 200, answer
        return answer["AuthURL"]

    async def sign_in(self, **changes):
        return await self.post("callback", **self.provider.authorize(await self.auth_url()) | changes)

    async def update(self, **changes):
        return await self.call("PUT", METHOD, {"Config": self.provider.config(**changes)})

    async def bind(self, selector, name="ops"):
        rule = {"AuthMethod": "corp", "BindType": "role", "BindName": name, "Selector": selector}
        return (await self.told("PUT", "/v1/acl/binding-rule", rule))["ID"]

    async def set_up(self):
        method = {"Name": "corp", "Type": "oidc", "DisplayName": "Corp", "MaxTokenTTL": "1h"}
        await self.told("PUT", "/v1/acl/auth-method", method | {"Config": self.provider.config()})
        await self.told("PUT", "/v1/acl/role", {"Name": "ops"})
        self.rule = await self.bind('"ops" in list.groups')
        self.provider.requests.clear()  # the write has tried the provider


@asynccontextmanager
async def running_provider(folder):
    provider = await MockProvider(folder).start()
    try:
        yield provider
    finally:
        await provider.stop()


@asynccontextmanager
async def running_site(provider, **settings):
    async with running_registry(
        acl=AclSettings(management=ManagementToken(MANAGEMENT)), **settings
    ) as client:
        site = OidcRegistry(client)
        site.provider = provider
        yield site
