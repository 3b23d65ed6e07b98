"""A server lists applications for Prometheus, and relays their metrics."""

import asyncio
import gzip

import pytest

from registry.observe.proxies import ConnectedProxy, ProxyStatus
from registry.observe.scrape_targets import ScrapedApplications
from tests.support.control_plane.acl_registry import guarded_registry
from tests.support.control_plane.mesh_streams import ORDERS, WEB, Sidecar, begun, proxy_hello
from weft.identity.credential import Credential
from weft.pb.mesh.v1.observe_pb2 import Observation, Scraped
from weft.protocol.features import APP_METRICS, SIDECAR_FEATURES
from weft.protocol.scraping import SCRAPES_MAX
from weft.telemetry.exposition import Format

PATH = "/v1/agent/metrics/application?instance=dc1/n1/web"
PAGE = b"orders_total 7\n"
READS_CATALOG = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'


@pytest.fixture
async def stream(client):
    credential = await client.credential(WEB)
    async with client.channel() as channel:
        yield await begun(channel, credential.metadata())


@pytest.mark.parametrize(
    ("content_type", "form"), [(Format.OPENMETRICS.value, Format.OPENMETRICS), ("text/html", Format.TEXT)]
)
async def test_relayed_page_has_one_of_the_metrics_formats(client, stream, content_type, form):
    asking = asyncio.create_task(client.call("GET", PATH))
    number = (await stream.read()).scrape_application.id
    scraped = Scraped(id=number, gzip=gzip.compress(PAGE), content_type=content_type)
    await stream.write(Observation(scraped=scraped))
    status, headers, body = await asking
    assert (status, headers["Content-Type"], body) == (200, form.value, PAGE)


async def test_relay_keeps_version_and_escaping_both_ways(client, stream):
    accept = "text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4"
    content_type = "text/plain; version=1.0.0; charset=utf-8; escaping=allow-utf-8"
    asking = asyncio.create_task(client.call("GET", PATH, Accept=accept))
    scrape = (await stream.read()).scrape_application
    scraped = Scraped(id=scrape.id, gzip=gzip.compress(PAGE), content_type=content_type)
    await stream.write(Observation(scraped=scraped))
    _, headers, _ = await asking
    assert (scrape.accept, headers["Content-Type"]) == (accept, content_type)


async def test_slow_application_leaves_room_for_its_sidecars_scrapes(client, stream):
    slow = [asyncio.create_task(client.call("GET", PATH)) for _ in range(SCRAPES_MAX)]
    asked = [await stream.read() for _ in slow]
    own = asyncio.create_task(client.call("GET", PATH.replace("application", "sidecar")))
    number = (await stream.read()).scrape.id
    await stream.write(Observation(scraped=Scraped(id=number, gzip=gzip.compress(PAGE))))
    assert (await own)[0] == 200
    for request in asked:
        await stream.write(Observation(scraped=Scraped(id=request.scrape_application.id, error="too\n slow")))
    for status, _, body in await asyncio.gather(*slow):
        assert status == 503
        assert b"application dc1/n1/web: too slow" in body


async def test_application_is_a_target_only_for_a_token_that_may_scrape_it():
    async with guarded_registry() as registry, registry.client.channel() as channel:
        await registry.told("PUT", "/v1/agent/service/register", ORDERS)
        document = (await registry.call("PUT", "/v1/agent/service/register?credential", WEB))[1]
        sidecar = Sidecar(channel, Credential.from_json(document).metadata())
        await sidecar.call.write(proxy_hello(features=[*SIDECAR_FEATURES, APP_METRICS]))
        await sidecar.delta()

        async def jobs(secret):
            groups = await registry.told("GET", "/v1/mesh/scrape-targets", token=secret)
            return {(group["labels"]["job"], group["labels"]["instance"]) for group in groups}

        prometheus = await registry.secret(READS_CATALOG + ' agent_prefix "" { policy = "read" }')
        identity = {"ServiceIdentities": [{"ServiceName": "web"}]}
        service = (await registry.told("PUT", "/v1/acl/token", identity))["SecretID"]
        assert await jobs(prometheus) - await jobs(service) == {("web", "dc1/n1/web")}
        assert (await registry.call("GET", PATH, token=service))[0] == 403


async def test_application_stays_a_target_until_its_sidecar_says_otherwise_or_leaves(client):
    await client.register(WEB)
    applications = ScrapedApplications()

    def listed(*features_by_age):
        statuses = [
            ProxyStatus("dc1/n1/web", "web", "", since_ms, features=frozenset(features))
            for since_ms, features in enumerate(features_by_age)
        ]
        connected = [ConnectedProxy("n1", status) for status in statuses]
        return applications.update(client.registry.log.view(), connected)

    assert listed([], [APP_METRICS]) == listed() == {"dc1/n1/web"}
    assert listed([APP_METRICS], []) == listed() == set()
    assert listed([APP_METRICS])
    await client.put("/v1/agent/service/deregister/web")
    assert not listed()
