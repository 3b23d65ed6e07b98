"""A request with a JWT provider's new key waits for the fetch, and then meets all that its rule asks."""

import pytest
from aiohttp import web

from tests.sidecar.gateways.jwt_rules import PROVIDER, asks
from tests.support.data_plane.ingress import gateway, listener, route, rule, running_edge
from tests.support.identity.tokens import jwks, token
from tests.support.waiting import until

NEW = token({"role": "admin"}, by="rsa")
BEARING_NEW = {"authorization": f"Bearer {NEW}"}


@pytest.fixture
async def edge(tmp_path):
    """The gateway has the provider's first key. The provider has added a second since."""
    published = ["p256"]

    async def keys(_request):
        return web.Response(text=jwks(*published))

    async with running_edge(tmp_path) as it:
        remote = {"URI": f"http://127.0.0.1:{await it.app(keys)}/keys", "RequestTimeoutMs": 20_000}
        provider = PROVIDER | {"JSONWebKeySet": {"Remote": remote}}
        await it.write(provider, gateway(listener(it.port)), route(rule(JWT=asks(role="admin"))))
        await until(lambda: any(own["keys"] for own in it.engines["edge"].status()["key_sets"].values()))
        published.append("rsa")
        yield it


async def test_first_request_with_new_key_passes_with_its_claims(edge):
    reply = await edge.get("/seen?a=1", BEARING_NEW | {"x-claims": "forged"})
    assert (reply.seen("x-claims"), reply.seen("authorization")) == ([NEW.split(".")[1]], [])
    assert reply.target == "/seen?a=1"


@pytest.mark.parametrize(
    "said", [token(by="rsa"), token({"role": "admin"}, by="other")], ids=["claim", "key"]
)
async def test_token_that_new_keys_do_not_admit_is_refused(edge, said):
    assert (await edge.get(headers={"authorization": f"Bearer {said}"})).status == 401


async def test_request_that_has_waited_counts_against_rate_limit(edge):
    limit = {"Name": "all", "RequestsPerSecond": 0.001, "Burst": 1}
    await edge.write({"Kind": "service-rate-limits", "Name": "edge", "Limits": [limit]})
    assert [(await edge.get(headers=BEARING_NEW)).status for _ in range(2)] == [200, 429]


async def test_body_of_waiting_request_arrives_whole(edge):
    async def echo(request):
        return web.Response(body=await request.read())

    await edge.serve("echo", await edge.app(echo))
    await edge.write(route(rule("/", "echo", JWT=asks())))
    body = bytes(range(256)) * 1000
    assert (await edge.get(headers=BEARING_NEW, method="POST", data=body)).body == body
