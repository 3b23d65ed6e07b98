"""Scrapes: both formats as prometheus_client reads them, and what a scrape may cost the calls."""

import asyncio
import gzip
import subprocess
import sys
import uuid
from types import SimpleNamespace

import pytest
import uvloop
from prometheus_client import parser as text_parser
from prometheus_client.openmetrics import parser as openmetrics_parser

from registry.observe.scrapes import scrape_locally
from sidecar.admin.agent_socket import serve_agent_metrics
from sidecar.admin.pages import Pages
from sidecar.admin.server import Admin, Page
from sidecar.telemetry.prometheus import Exposition
from sidecar.telemetry.stats import OUTCOME, SERIES_MAX, Direction, Telemetry
from tests.sidecar.telemetry.samples import used
from tests.support.waiting import until
from weft.protocol.scraping import GZIP_BYTES_MAX, Source
from weft.telemetry.exposition import Exemplar, Format, negotiate

ODD = 'a"} 1\n# EOF\\n é'


@pytest.mark.parametrize(
    ("accept", "form"),
    [
        ("", Format.TEXT),
        ("*/*", Format.TEXT),
        (
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.3",
            Format.OPENMETRICS,
        ),
        ("text/plain, application/openmetrics-text; q=0.9", Format.TEXT),
        ("application/openmetrics-text;q=0", Format.TEXT),
        ("application/openmetrics-text;q=high", Format.TEXT),
        *((it.value, it) for it in Format),
    ],
)
def test_the_accept_header_chooses_the_format(accept, form):
    assert negotiate(accept) is form


def test_a_sidecar_starts_without_libraries_for_metrics_traces_or_http():
    program = "import sys, sidecar.app, sidecar.worker; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"prometheus_client", "opentelemetry", "aiohttp", "requests"}.intersection(loaded)


def test_both_formats_agree_and_openmetrics_adds_exemplars():
    telemetry = used()
    series = telemetry.series(Direction.OUTBOUND, "web", "orders", ODD)
    telemetry.exemplars[series.call] = {2: Exemplar("ab" * 16, 0.002, 1.7e9)}

    def samples(form, parser):
        families = parser.text_string_to_metric_families(
            b"".join(Exposition(telemetry).render_chunks(form)).decode()
        )
        return [it for family in families for it in family.samples if it.name.startswith("weft_")]

    plain, rich = samples(Format.TEXT, text_parser), samples(Format.OPENMETRICS, openmetrics_parser)
    assert [it[:3] for it in plain] == [it[:3] for it in rich]
    (bucket,) = (it for it in rich if it.exemplar)
    assert (bucket.labels["route"], bucket.labels["le"]) == (ODD, "0.0025")
    assert bucket.exemplar[:2] == ({"trace_id": "ab" * 16}, 0.002)


async def test_largest_metrics_page_is_bounded_and_does_not_block_loop():
    telemetry = Telemetry()
    for number in range(2 * SERIES_MAX):
        telemetry.series(Direction.INBOUND, f"caller-{number}", "orders").ended[OUTCOME[200]] += 1
    rendering = asyncio.create_task(Exposition(telemetry).render(Format.TEXT, gzip=True))
    turns = 0
    while not rendering.done():
        turns += 1
        telemetry.pool(f"new-{turns}")
        await asyncio.sleep(0)
    assert turns > 500
    assert len(rendering.result()) < GZIP_BYTES_MAX / 2
    assert gzip.decompress(rendering.result()).count(b'direction="inbound"') == 32 * (SERIES_MAX + 1)


async def test_stalled_scraper_is_disconnected_and_blocks_no_other_page():
    body = bytes(32 * 2**20)
    admin = Admin(
        {"/metrics": lambda _: Page(200, "text/plain", body), "/ready": lambda _: Page(200, "", b"")}
    )
    host, port = (await admin.start("127.0.0.1", 0)).split(":")
    streams = []
    for path in ("/metrics", "/ready"):
        reader, writer = await asyncio.open_connection(host, port)
        writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        assert b"200" in await reader.readline()
        streams.append((reader, writer))
    await until(lambda: not admin._open, "the sidecar gives up")
    assert len(await streams[0][0].read()) < len(body)
    for _, writer in streams:
        writer.close()
        await writer.wait_closed()
    await admin.close()


def test_hot_restarted_sidecar_takes_over_agent_scrape_socket(monkeypatch):
    monkeypatch.setattr("sidecar.admin.agent_socket.RETRY_DELAY_S", 0.01)
    uvloop.run(hand_over())  # the loop of real processes treats abstract sockets differently


async def hand_over():
    key, running = f"dc1/n1/{uuid.uuid4()}", {}

    async def serves(version):
        page = await scrape_locally(key, Source.SIDECAR, Format.TEXT.value)
        return page and f'version="{version}"' in gzip.decompress(page.gzip).decode()

    for version in ("old", "new"):
        telemetry, ends = Telemetry(), asyncio.Event()
        telemetry.config_version = version
        pages = Pages(key, SimpleNamespace(switch=None), telemetry, None)
        serving = serve_agent_metrics(key, {"/metrics": pages.metrics}, ends)
        running[version] = ends, asyncio.create_task(serving)
    for version, (ends, task) in running.items():
        await until(lambda it=version: serves(it), f"the {version} sidecar answers")
        ends.set()
        await task
    assert not await serves("new")
