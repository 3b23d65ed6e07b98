"""A server lists its sidecars for Prometheus, and scrapes them on their streams."""

import asyncio
import gzip

import pytest

from registry.observe.proxies import ConnectedProxy, ProxyStatus
from registry.observe.scrape_targets import agent_meta, target_groups
from tests.support.control_plane.mesh_streams import ORDERS, WEB, begun
from weft.pb.mesh.v1.observe_pb2 import Observation, Scraped
from weft.protocol.scraping import SCRAPES_MAX

PATH = "/v1/agent/metrics/sidecar?instance=dc1/n1/web"
PAGE = b"".join(b"weft_x%d 1\n" % it for it in range(2000))


@pytest.fixture
async def stream(client):
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        yield await begun(channel, credential.metadata())


@pytest.mark.parametrize(
    ("sent", "encoding", "status", "said"),
    [
        (gzip.compress(PAGE), "gzip", 200, PAGE),
        (gzip.compress(PAGE), "identity", 200, PAGE),
        (gzip.compress(PAGE * 2), "identity", 503, b"too large"),
        (b"", "gzip", 503, b"too large"),
        (b"not gzip", "identity", 503, b"corrupt"),
    ],
    ids=["gzip", "plain", "unpacks-too-large", "too-large", "damaged"],
)
async def test_server_relays_sidecar_metrics(client, stream, monkeypatch, sent, encoding, status, said):
    monkeypatch.setattr("registry.api.agent.scrape.PAGE_BYTES_MAX", len(PAGE) + 1)
    asking = asyncio.create_task(client.call("GET", PATH, Accept_Encoding=encoding))
    number = (await stream.read()).scrape.id
    await stream.write(Observation(scraped=Scraped(id=number + 1, gzip=b"nobody asked")))
    await stream.write(Observation(scraped=Scraped(id=number, gzip=sent)))
    answered, _, body = await asking
    assert answered == status and said in body


async def test_scrapes_of_unresponsive_sidecar_have_timeout_and_concurrency_limit(
    client, stream, monkeypatch
):
    with monkeypatch.context() as patch:
        patch.setattr("registry.api.agent.scrape.SCRAPE_TIMEOUT_S", 0.01)
        assert b"no response within" in (await client.call("GET", PATH))[2]
        await stream.read()
    waiting = [asyncio.create_task(client.call("GET", PATH)) for _ in range(SCRAPES_MAX)]
    asked = [await stream.read() for _ in waiting]
    assert b"are already pending" in (await client.call("GET", PATH))[2]
    for it in asked:
        await stream.write(Observation(scraped=Scraped(id=it.scrape.id, gzip=gzip.compress(PAGE))))
    assert {it[0] for it in await asyncio.gather(*waiting)} == {200}


@pytest.mark.parametrize("key", ["", "web", "dc1/n1/none", "///"])
async def test_an_unknown_instance_is_404(client, key):
    assert (await client.call("GET", f"/v1/agent/metrics/sidecar?instance={key}"))[0] == 404


async def test_scrape_targets_include_disconnected_but_not_outdated_sidecars(client):
    await client.register(WEB)
    await client.register(ORDERS)
    old = ConnectedProxy("n1", ProxyStatus("dc1/n1/orders", "orders", "0.1.0", 0))
    groups = target_groups(client.registry.log.view(), [old], "localhost:1", (), use_agents=True)
    assert [it["labels"]["instance"] for it in groups] == ["dc1/n1", "dc1/n1/web"]


async def test_scrapes_go_via_agent_only_for_proxies_on_its_machine(client):
    assert agent_meta("127.0.0.2", "127.0.0.1", 8501) == agent_meta("127.0.0.2", "0.0.0.0", 0) == {}
    node = {"Node": "vm", "Address": "127.0.0.2", "NodeMeta": agent_meta("127.0.0.2", "0.0.0.0", 8501)}
    for name, address in (("near", ""), ("far", "127.0.0.3")):
        gateway = {"Kind": "mesh-gateway", "Service": name, "Address": address, "Port": 1}
        await client.put("/v1/catalog/register", node | {"Service": gateway})

    async def elsewhere(query):
        groups = await client.get(f"/v1/mesh/scrape-targets{query}")
        return {
            it["labels"]["instance"]: it["targets"]
            for it in groups
            if it["targets"] != [client.registry.http]
        }

    assert await elsewhere("") == {"dc1/vm": ["127.0.0.2:8501"], "dc1/vm/near": ["127.0.0.2:8501"]}
    assert await elsewhere("?via=server") == {}
    assert (await client.call("GET", "/v1/mesh/scrape-targets?via=pigeon"))[0] == 400
