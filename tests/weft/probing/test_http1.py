"""Where the HTTP probe connects, and what it sends there. tests/test_check_rules.py shows what passes."""

import asyncio
import re
from contextlib import closing

import pytest

from weft.probing.http1 import Origin, Request, probe

SECRETS = tuple((name, "secret") for name in ("authorization", "Cookie", "X-Consul-Token"))


async def sent_along(request, *locations):
    """Returns the origin and the head of each request. One server on loopback stands in for all origins."""
    origins = []
    heads = []
    responses = [f"HTTP/1.1 302 Found\r\nLocation: {location}\r\n\r\n" for location in locations]
    responses.append("HTTP/1.1 204 None\r\n\r\n")

    async def answer(reader, writer):
        with closing(writer):
            heads.append((await reader.readuntil(b"\r\n\r\n")).decode())
            writer.write(responses.pop(0).encode())

    def connect(origin):
        origins.append(origin)
        return asyncio.open_connection(*server.sockets[0].getsockname())

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        deadline = asyncio.get_running_loop().time() + 5
        assert (await probe(request, connect, deadline, body_bytes_max=9, redirects_max=9)).status == 204
    return origins, heads


@pytest.mark.parametrize(
    ("url", "origin", "host", "target"),
    [
        ("http://a.test", Origin("a.test", 80, False), "a.test", "/"),
        ("HTTPS://A.test:443?b", Origin("a.test", 443, True), "a.test", "/?b"),
        ("https://[::1]:80//a/../b%2F#c", Origin("::1", 80, True), "[::1]:80", "//a/../b%2F"),
        ("http://ä.test/a|b", Origin("xn--4ca.test", 80, False), "xn--4ca.test", "/a%7Cb"),
    ],
)
async def test_url_gives_origin_host_and_target(url, origin, host, target):
    origins, heads = await sent_along(Request(url))
    assert origins == [origin]
    assert heads[0].startswith(f"GET {target} HTTP/1.1\r\nHost: {host}\r\n")


@pytest.mark.invariant("probes")
@pytest.mark.parametrize(
    ("url", "locations", "are_kept"),
    [
        ("http://a.test", ["/b", "http://A.test:80/c"], True),
        ("http://a.test:8080", ["https://a.test:8443"], True),
        ("http://a.test", ["http://a.test:81"], False),
        ("https://a.test", ["http://a.test"], False),
        ("http://a.test", ["https://b.test"], False),
        ("http://a.test", ["//sub.a.test"], False),
        ("http://a.test", ["http://b.test", "http://a.test"], False),
    ],
)
async def test_credentials_follow_a_redirect_only_to_their_own_server(url, locations, are_kept):
    _, heads = await sent_along(Request(url, fields=(*SECRETS, ("X-A", "b"))), *locations)
    assert heads[-1].count("secret") == (len(SECRETS) if are_kept else 0)
    assert "X-A: b" in heads[-1]


@pytest.mark.invariant("probes")
async def test_user_of_the_url_follows_only_to_its_own_server():
    _, heads = await sent_along(Request("http://me:%C3%A4@a.test"), "/b", "http://a.test/c", "//b.test")
    assert [re.findall(r"Basic (\S+)", head) for head in heads] == [["bWU6w6Q="]] * 3 + [[]]
