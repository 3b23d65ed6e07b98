"""The one GET with which a sidecar fetches its application's metrics."""

import asyncio
import gzip
import random
import re
import socket
import uuid
from contextlib import asynccontextmanager, closing

import pytest
from prometheus_client import CollectorRegistry, Gauge
from prometheus_client.exposition import choose_encoder

from registry.observe.scrapes import scrape_locally
from sidecar.admin import application_metrics
from sidecar.admin.agent_socket import serve_agent_metrics
from sidecar.admin.application_metrics import TIMEOUT_S, ApplicationMetrics
from sidecar.config.options import MetricsEndpoint
from tests.support.processes import free_port
from tests.support.waiting import until
from weft.protocol.scraping import SCRAPES_MAX, ScrapeFailed, Source
from weft.telemetry.exposition import Format

PAGE = b"orders_total 7\n"
LIMIT = 1000
TEXT = Format.TEXT.value
PROMETHEUS_3 = (
    "application/openmetrics-text;version=1.0.0;escaping={0};q=0.6,"
    "application/openmetrics-text;version=0.0.1;q=0.5,"
    "text/plain;version=1.0.0;escaping={0};q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2"
)


def answer(body, *fields, status=200):
    return "\r\n".join((f"HTTP/1.1 {status} secret", *fields, "", "")).encode() + body


@asynccontextmanager
async def application(response, host="127.0.0.1"):
    """Yields a sidecar's fetcher, and the requests that arrive. Without a response, the application hangs."""
    requests = []

    async def serve(reader, writer):
        with closing(writer):
            requests.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(response(requests[-1]) if callable(response) else response or await reader.read())

    port = free_port()
    async with await asyncio.start_server(serve, host, port):
        yield ApplicationMetrics(MetricsEndpoint(port, "/stats?format=prometheus")), requests


@pytest.mark.parametrize(
    ("response", "content_type"),
    [
        (answer(PAGE), TEXT),
        (
            answer(PAGE, "Content-Type: application/openmetrics-text;version=0.0.1"),
            "application/openmetrics-text; version=0.0.1; charset=utf-8",
        ),
        (answer(PAGE, "Content-Type: text/html"), TEXT),
        (answer(b"f\r\n" + PAGE + b"\r\n0\r\n\r\n", "Transfer-Encoding: chunked"), TEXT),
        (answer(gzip.compress(PAGE[:5]) + gzip.compress(PAGE[5:]), "Content-Encoding: GZIP"), TEXT),
    ],
    ids=["untyped", "openmetrics", "html", "chunked", "gzip"],
)
async def test_page_has_the_metrics_format_that_the_application_chose(response, content_type):
    async with application(response) as (metrics, _):
        page = await metrics.scrape(Format.OPENMETRICS.value)
    assert page.content_type == content_type
    assert gzip.decompress(page.gzip) == PAGE


async def test_request_holds_no_text_of_the_scraper():
    async with application(answer(PAGE)) as (metrics, requests):
        await metrics.page({"accept": "text/plain;secret=1", "authorization": "secret"})
    (request,) = requests
    assert request.startswith(b"GET /stats?format=prometheus HTTP/1.1\r\n")
    assert b"secret" not in request


@pytest.mark.parametrize(
    ("response", "cause"),
    [
        (answer(b"secret", "Location: /secret", status=302), "status 302"),
        (answer(b"secret", status=500), "status 500"),
        (answer(PAGE, "Content-Length: 99"), "before the end"),
        (answer(bytes(LIMIT + 1)), "is over"),
        (answer(gzip.compress(bytes(LIMIT + 1)), "Content-Encoding: gzip"), "is over"),
        (answer(random.Random(1).randbytes(LIMIT)), "is over"),
        (answer(gzip.compress(PAGE)[:-4], "Content-Encoding: gzip"), "not valid gzip"),
        (answer(PAGE, "Content-Encoding: br"), "other than gzip"),
        (b"secret\r\n", "not HTTP/1.1"),
    ],
    ids=[
        "redirect",
        "error",
        "cut",
        "large",
        "unpacks-large",
        "packs-large",
        "cut-gzip",
        "brotli",
        "no-http",
    ],
)
async def test_bad_answer_fails_the_scrape_without_being_quoted(monkeypatch, response, cause):
    monkeypatch.setattr(application_metrics, "PAGE_BYTES_MAX", LIMIT)
    monkeypatch.setattr(application_metrics, "GZIP_BYTES_MAX", LIMIT // 2)
    async with application(response) as (metrics, requests):
        with pytest.raises(ScrapeFailed, match=cause) as failure:
            await metrics.scrape("")
    assert "secret" not in str(failure.value)
    assert len(requests) == 1


async def test_application_that_is_down_fails_the_scrape():
    with pytest.raises(ScrapeFailed, match="Connection refused"):
        await ApplicationMetrics(MetricsEndpoint(free_port(), "/")).scrape("")


async def test_application_may_listen_on_ipv6_only():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    async with application(answer(PAGE), "::1") as (metrics, _):
        assert gzip.decompress((await metrics.scrape("")).gzip) == PAGE


async def test_hung_application_gets_few_scrapes_for_a_limited_time(virtual_clock):
    async with application(None) as (metrics, requests):
        for _ in range(2):
            with virtual_clock.within(TIMEOUT_S + 0.1):
                scrapes = (metrics.scrape("") for _ in range(SCRAPES_MAX + 1))
                *late, refused = await asyncio.gather(*scrapes, return_exceptions=True)
            assert all("did not answer within 7 s" in str(failure) for failure in late)
            assert "already pending" in str(refused)
    assert len(requests) == 2 * SCRAPES_MAX


@asynccontextmanager
async def socket_for_agent(pages, accept=Format.OPENMETRICS.value):
    """Yields a function that scrapes the application as an agent does."""
    key = f"dc1/n1/orders-{uuid.uuid4()}"
    ends = asyncio.Event()
    serving = asyncio.create_task(serve_agent_metrics(key, pages, ends))
    try:
        yield lambda: scrape_locally(key, Source.APPLICATION, accept)
    finally:
        ends.set()
        await serving


async def test_agent_gets_the_page_in_the_applications_format():
    async with (
        application(answer(PAGE, "Content-Type: text/plain")) as (metrics, _),
        socket_for_agent({Source.APPLICATION.value: metrics.page}) as scrape,
    ):
        page = await until(scrape, "the socket listens")
    assert page.content_type == TEXT
    assert gzip.decompress(page.gzip) == PAGE


@pytest.mark.parametrize(
    ("accept", "name"),
    [
        (PROMETHEUS_3.format("allow-utf-8"), b'{"shop.orders"}'),
        (PROMETHEUS_3.format("dots"), b"\nshop_dot_orders "),
        (PROMETHEUS_3.format("underscores"), b"\nshop_orders "),
        ("text/plain;version=1.0.0;escaping=allow-utf-8;q=0.6,*/*;q=0.5", b'{"shop.orders"}'),
        ("*/*", b"\nshop_orders "),
    ],
)
async def test_relayed_page_equals_that_of_a_direct_scrape(accept, name):
    registry = CollectorRegistry()
    Gauge("shop.orders", "Open orders.", registry=registry)

    def respond(request):
        encode, content_type = choose_encoder(re.search(r"Accept: (.*)\r", request.decode())[1])
        return answer(encode(registry), f"Content-Type: {content_type}")

    async with (
        application(respond) as (metrics, _),
        socket_for_agent({Source.APPLICATION.value: metrics.page}, accept) as scrape,
    ):
        page = await until(scrape, "the socket listens")
    encode, content_type = choose_encoder(accept)
    assert (page.content_type, gzip.decompress(page.gzip)) == (content_type, encode(registry))
    assert name in encode(registry)


async def test_agent_learns_why_there_is_no_page():
    async with application(None) as (metrics, _):
        for pages, cause in ({Source.APPLICATION.value: metrics.page}, "within 7 s"), ({}, "--metrics-path"):
            async with socket_for_agent(pages) as scrape:
                with pytest.raises(ScrapeFailed, match=cause):
                    await until(scrape, "the socket listens")
