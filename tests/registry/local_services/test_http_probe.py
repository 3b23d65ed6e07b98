"""What an HTTP check sends, and how it reads the response."""

import asyncio
import re
from contextlib import asynccontextmanager, closing, suppress

import orjson
import pytest

from registry.catalog.tables.checks import CRITICAL, PASSING
from tests.registry.local_services.probing import prober
from tests.support.waiting import until

OK = b"HTTP/1.1 200 OK\r\n"
EMPTY = OK + b"Content-Length: 0\r\n\r\n"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"


@asynccontextmanager
async def saying(*responses, closes=False, delay_s=0):
    """Gives its URL, and the requests so far. It repeats the last response."""
    asked = []
    ended = []

    async def answer(reader, writer):
        with closing(writer), suppress(ConnectionError):
            head = await reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"Content-Length: (\d+)", head)
            asked.append((head + await reader.readexactly(int(length[1]) if length else 0)).decode())
            await asyncio.sleep(delay_s)
            writer.write(responses[min(len(asked), len(responses)) - 1])
            if not closes:
                await reader.read()
        ended.append(writer)

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", asked
        await until(lambda: len(ended) == len(asked))


def redirect(status, location):
    return f"HTTP/1.1 {status} Moved\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n".encode()


@pytest.mark.parametrize(
    ("response", "closes", "status", "output"),
    [
        (OK + b"content-length: 2\r\n\r\nok", False, PASSING, "200 OK Output: ok"),
        (OK + b"\r\nto the end", True, PASSING, "Output: to the end"),
        (CHUNKED + b"1;a=b\r\no\r\nA\r\n0123456789\r\n0\r\n\r\n", False, PASSING, "Output: o0123456789"),
        (b"HTTP/1.0 200\nA: b\n\nbare", True, PASSING, "200  Output: bare"),
        (b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 204 None\r\n\r\n", False, PASSING, "204 None Output: "),
        (OK + b"A: b\r\n", True, CRITICAL, "closed before the end of the response"),
        (OK + b"A: b\r\n", False, CRITICAL, "timed out after 5 s"),
        (b"HTTP/1.1 100 Continue\r\n\r\n", False, CRITICAL, "timed out after 5 s"),
        (b"HTTP/1.1 101 Switching\r\n\r\n" + EMPTY, False, CRITICAL, "101 Switching Output: "),
        (b"HTTP/1.1 302 Found\r\n\r\nnowhere", True, CRITICAL, "302 Found Output: nowhere"),
        (b"SSH-2.0-OpenSSH\r\n", False, CRITICAL, "the response is not HTTP/1.1"),
        (redirect(302, "ftp://127.0.0.1/"), False, CRITICAL, "no http:// or https:// URL"),
    ],
)
async def test_response_is_read_by_its_framing(response, closes, status, output):
    async with saying(response, closes=closes) as (url, _), prober() as probe:
        outcome = await probe("http", http=url)
    assert (outcome.status, outcome.output[-len(output) :]) == (status, output)


@pytest.mark.invariant("probes")
@pytest.mark.parametrize(
    ("start", "repeated", "output"),
    [
        (OK, b"A: b\r\n", "head of the response is over 65536 bytes"),
        (OK, b"aaaaaa", "line of the response is over 65536 bytes"),
        (CHUNKED, b"1\r\nx\r\n", "Output: " + "x" * 4096),
        (CHUNKED + b"ffffffff\r\n", b"xxxxxx", "Output: " + "x" * 4096),
    ],
    ids=["fields", "line", "chunks", "chunk"],
)
async def test_endless_response_is_cut(start, repeated, output):
    async with saying(start + repeated * 12_000, closes=True) as (url, _), prober() as probe:
        assert (await probe("http", http=url)).output.endswith(output)


async def test_head_request_waits_for_no_body():
    async with saying(OK + b"Content-Length: 9\r\n\r\n") as (url, _), prober() as probe:
        assert (await probe("http", http=url, method="head")).status == PASSING


async def test_request_has_given_headers_body_and_credentials():
    headers = orjson.dumps({"host": ["shop.example"], "X-A": ["1", "2"], "User-Agent": ["mine"]})
    async with saying(EMPTY) as (url, asked), prober() as probe:
        target = url.replace("//", "//me:p%40ss@") + "/a b?c=ä"
        outcome = await probe("http", http=target, method="PUT", body="{}", header_json=headers)
    start, *fields, _, body = asked[0].split("\r\n")
    assert (start, body) == ("PUT /a%20b?c=%C3%A4 HTTP/1.1", "{}")
    assert sorted(map(str.lower, fields)) == [
        *("accept: */*", "authorization: basic bwu6cebzcw==", "connection: close", "content-length: 2"),
        *("content-type: application/octet-stream", "host: shop.example", "user-agent: mine"),
        *("x-a: 1", "x-a: 2"),
    ]
    assert "p%40ss" not in outcome.output


async def test_authorization_header_wins_over_the_user_of_the_url():
    headers = orjson.dumps({"authorization": ["Bearer mine"]})
    async with saying(EMPTY) as (url, asked), prober() as probe:
        await probe("http", http=url.replace("//", "//me:secret@"), header_json=headers)
    assert re.findall(r"(?i)authorization: (.*)\r", asked[0]) == ["Bearer mine"]


@pytest.mark.parametrize(
    ("statuses", "method", "then", "has_body"),
    [
        ((301,), "POST", "GET", False),
        ((302,), "PUT", "GET", False),
        ((302,), "GET", "GET", False),
        ((303,), "DELETE", "GET", False),
        ((303,), "HEAD", "HEAD", False),
        ((307,), "POST", "POST", True),
        ((308,), "PUT", "PUT", True),
        ((302, 307), "POST", "GET", False),
    ],
)
async def test_only_307_and_308_repeat_method_and_body(statuses, method, then, has_body):
    headers = orjson.dumps({"Content-Type": ["application/json"]})
    redirects = [redirect(status, "bä?c#d") for status in statuses]
    async with saying(*redirects, EMPTY) as (url, asked), prober() as probe:
        outcome = await probe("http", http=f"{url}/a/", method=method, body="{}", header_json=headers)
    assert outcome.status == PASSING
    assert asked[-1].startswith(f"{then} /a/b%C3%A4?c ")
    assert (asked[-1].endswith("{}"), "Content-" in asked[-1]) == (has_body, has_body)


async def test_given_host_follows_only_a_relative_location():
    headers = orjson.dumps({"Host": ["shop.example"]})
    async with (
        saying(EMPTY) as (other, asked_other),
        saying(redirect(302, "/same"), redirect(302, other)) as (url, asked),
        prober() as probe,
    ):
        await probe("http", http=url, header_json=headers)
    hosts = re.findall(r"Host: (.*)\r", "".join(asked + asked_other))
    assert hosts == ["shop.example", "shop.example", other.removeprefix("http://")]


async def test_redirects_share_one_time_limit(virtual_clock):
    async with saying(redirect(302, "/"), delay_s=2) as (url, asked), prober() as probe:
        with virtual_clock.within(5.1):
            outcome = await probe("http", http=url)
    assert (outcome.status, outcome.output, len(asked)) == (CRITICAL, "timed out after 5 s", 3)


async def test_redirect_to_another_origin_drops_credentials():
    headers = orjson.dumps({"authorization": ["secret"], "Cookie": ["secret"]})
    async with (
        saying(EMPTY) as (other, asked_other),
        saying(redirect(302, "/same"), redirect(302, other)) as (url, asked),
        prober() as probe,
    ):
        assert (await probe("http", http=url, header_json=headers)).status == PASSING
    assert [it.count("secret") for it in (*asked, *asked_other)] == [2, 2, 0]


async def test_nine_redirects_are_followed():
    async with saying(*[redirect(302, "/")] * 9, EMPTY) as (url, _), prober() as probe:
        assert (await probe("http", http=url)).status == PASSING


@pytest.mark.parametrize(("is_disabled", "requests"), [(False, 10), (True, 1)])
async def test_redirects_are_limited(is_disabled, requests):
    async with saying(redirect(302, "/")) as (url, asked), prober() as probe:
        outcome = await probe("http", http=url, disable_redirects=is_disabled)
    assert (outcome.status, len(asked)) == (CRITICAL, requests)
