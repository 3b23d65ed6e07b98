"""Which requests to the view of mesh discovery borrow the local secret."""

import os
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

from weft.protocol.machines import local_secret
from weft_instance.discovery.lending import is_catalog_read, with_local_secret

SECRET = local_secret("key", "web")
LOOKUP = "/v1/catalog/services"


async def token_of(target=LOOKUP, headers=None, *, token=SECRET, uid=None):
    supervised = SimpleNamespace(token=token, trusted_users=(os.geteuid() if uid is None else uid,))

    async def answer(request):
        passed = with_local_secret(request, supervised) if is_catalog_read(request) else request
        return web.Response(text=passed.headers.get("X-Consul-Token", ""))

    async with RawTestServer(answer) as server, aiohttp.ClientSession() as session:
        url = URL(f"http://127.0.0.1:{server.port}{target}", encoded=True)
        async with session.get(url, headers=headers) as response:
            return await response.text()


async def test_request_of_the_application_without_a_token_borrows_it():
    assert await token_of() == await token_of(headers={"X-Consul-Token": ""}) == SECRET


@pytest.mark.parametrize(
    "how",
    [
        {"uid": 54321},
        {"token": "a person's token"},
        {"headers": {"Authorization": "Bearer own"}},
        {"target": f"{LOOKUP}?token=own"},
        {"target": "/v1/kv/a"},
        {"target": "/v1/catalog/../acl/token/self"},
        {"target": "/v1/catalog/%2e%2e%2facl/token/self"},
    ],
    ids=str,
)
async def test_no_other_request_borrows_anything(how):
    assert await token_of(**how) == ""
