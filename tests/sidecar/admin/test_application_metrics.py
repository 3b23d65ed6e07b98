"""The one GET with which a sidecar fetches its application's metrics."""

import asyncio
import gzip
import random
import socket
import uuid
from contextlib import asynccontextmanager, closing

import pytest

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


def answer(body, *fields, status=200):
    return "\r\n".join((f"HTTP/1.1 {status} secret", *fields, "", "")).encode() + body


@asynccontextmanager
async def application(response, host="127.0.0.1"):
    """Yields a sidecar's fetcher, and the requests that arrive. Without a response, the application hangs."""
    requests = []

    async def serve(reader, writer):
        with closing(writer):
            requests.append(await reader.readuntil(b"\r\n\r\n"))
            writer.write(response or await reader.read())

    port = free_port()
    async with await asyncio.start_server(serve, host, port):
        yield ApplicationMetrics(MetricsEndpoint(port, "/stats?format=prometheus")), requests


@pytest.mark.parametrize(
    ("response", "form"),
    [
        (answer(PAGE), Format.TEXT),
        (answer(PAGE, "Content-Type: application/openmetrics-text;version=0.0.1"), Format.OPENMETRICS),
        (answer(PAGE, "Content-Type: text/html"), Format.TEXT),
        (answer(b"f\r\n" + PAGE + b"\r\n0\r\n\r\n", "Transfer-Encoding: chunked"), Format.TEXT),
        (answer(gzip.compress(PAGE[:5]) + gzip.compress(PAGE[5:]), "Content-Encoding: GZIP"), Format.TEXT),
    ],
    ids=["untyped", "openmetrics", "html", "chunked", "gzip"],
)
async def test_page_has_the_metrics_format_that_the_application_chose(response, form):
    async with application(response) as (metrics, _):
        page = await metrics.scrape(Format.OPENMETRICS.value)
    assert page.form is form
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
async def socket_for_agent(pages):
    """Yields a function that scrapes the application as an agent does."""
    key = f"dc1/n1/orders-{uuid.uuid4()}"
    ends = asyncio.Event()
    serving = asyncio.create_task(serve_agent_metrics(key, pages, ends))
    try:
        yield lambda: scrape_locally(key, Source.APPLICATION, Format.OPENMETRICS)
    finally:
        ends.set()
        await serving


async def test_agent_gets_the_page_in_the_applications_format():
    async with (
        application(answer(PAGE, "Content-Type: text/plain")) as (metrics, _),
        socket_for_agent({Source.APPLICATION.value: metrics.page}) as scrape,
    ):
        page = await until(scrape, "the socket listens")
    assert page.form is Format.TEXT
    assert gzip.decompress(page.gzip) == PAGE


async def test_agent_learns_why_there_is_no_page():
    async with application(None) as (metrics, _):
        for pages, cause in ({Source.APPLICATION.value: metrics.page}, "within 7 s"), ({}, "--metrics-path"):
            async with socket_for_agent(pages) as scrape:
                with pytest.raises(ScrapeFailed, match=cause):
                    await until(scrape, "the socket listens")
