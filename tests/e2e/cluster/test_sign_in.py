"""An OIDC sign-in whose steps reach different servers."""

import asyncio
import json

import pytest

from tests.support.control_plane.oidc_registry import CLIENT_FIELDS, running_provider
from tests.support.identity.mock_oidc import REDIRECT, SECRET
from tests.support.real_processes.servers import running_servers


def post(server, step, **fields):
    status, _, body = server.call("POST", f"/v1/acl/oidc/{step}", CLIENT_FIELDS | fields, "")
    return status, json.loads(body) if status == 200 else body.decode()


@pytest.mark.long
async def test_sign_in_outlives_the_leader_that_began_it_and_gives_one_token(tmp_path):
    def scene():
        with running_servers(tmp_path, 3) as cluster:
            old = cluster.leader()
            old.ok(
                "PUT", "/v1/acl/auth-method", {"Name": "corp", "Type": "oidc", "Config": provider.config()}
            )
            old.ok("PUT", "/v1/acl/binding-rule", {"AuthMethod": "corp", "BindType": "node", "BindName": "a"})
            redirect = provider.authorize(post(old, "auth-url", RedirectURI=REDIRECT)[1]["AuthURL"])
            device = {"State": post(old, "device-auth")[1]["State"]}
            provider.device_error = ""
            old.kill()
            cluster.when_ready()
            for step, fields in ("callback", redirect), ("device-token", device):
                status, token = post(cluster.followers()[0], step, **fields)
                assert status == 200, token
                assert cluster.leader().call("GET", "/v1/acl/token/self", token=token["SecretID"])[0] == 200
                assert "completed already" in post(cluster.leader(), step, **fields)[1]
        stored = (it for server in cluster.servers for it in server.data.rglob("*") if it.is_file())
        assert not [it for it in stored if SECRET.encode() in it.read_bytes()]

    async with running_provider(tmp_path) as provider:
        await asyncio.to_thread(scene)
