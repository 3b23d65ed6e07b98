"""A client secret, and a sign-in under way, outlive restarts, key rotations and restores."""

import base64
from io import BytesIO

import pytest

from ca.sealing import OperatorKey
from registry.backup.verification import load, undecryptable_secrets
from registry.catalog.tables.acl_auth_methods import AUTH_METHODS
from registry.catalog.tables.acl_tokens import TOKENS
from registry.catalog.tables.authority import read_authority
from tests.support.control_plane.acl_registry import MANAGEMENT
from tests.support.control_plane.oidc_registry import METHOD, running_provider, running_site
from tests.support.refusals import id_in
from tests.support.waiting import until

OLD, NEW = b"o" * 32, b"n" * 32


@pytest.fixture
async def provider(tmp_path):
    async with running_provider(tmp_path) as provider:
        yield provider


async def test_sign_in_works_after_a_key_rotation_and_a_restore(provider, tmp_path, monkeypatch):
    monkeypatch.setattr("registry.processes.leader_loop.POLL_INTERVAL_S", 0.05)

    def server(*keys):
        monkeypatch.setenv("WEFT_CA_KEY", b"\n".join(map(base64.b64encode, keys)).decode())
        return running_site(provider, data_dir=tmp_path / "data")

    def is_resealed():
        state = site.client.registry.log.view()
        seals = (it.secret for it in state[TOKENS].values())
        seals = *seals, state[AUTH_METHODS].get(("corp",)).client_secret, read_authority(state).rows.key
        return {it.sealed_by for it in seals} == {OperatorKey(NEW).fingerprint}

    async def save():
        return (await site.client.call("GET", "/v1/snapshot", X_Consul_Token=MANAGEMENT))[2]

    def closed(archive):
        return undecryptable_secrets(load(BytesIO(archive)), site.client.registry.secrets.keyring)

    async with server(OLD) as site:
        await site.set_up()
        used, under_way = (
            provider.authorize(await site.auth_url()),
            provider.authorize(await site.auth_url()),
        )
        assert (await site.post("callback", **used))[0] == 200
        before = await save()
    async with server(NEW, OLD) as site:
        assert "completed already" in (await site.post("callback", **used))[1]
        assert (await site.post("callback", **under_way))[0] == 200
        await until(is_resealed, "all is sealed anew")
    async with server(NEW) as site:
        after = await save()
        assert ("auth method corp" in closed(before), closed(after)) == (True, [])
        await site.told("DELETE", METHOD)
        accept = id_in((await site.call("PUT", "/v1/snapshot", after))[-1])
        assert (await site.call("PUT", f"/v1/snapshot?accept={accept}", after))[0] == 200
        assert (await site.sign_in())[0] == 200
