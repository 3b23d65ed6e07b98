"""One document, from a real HTTPS server: what is taken, and what is not."""

import asyncio
import gzip
import socket
from ipaddress import ip_address
from typing import Any

import pytest

from tests.support.faults.multi_address_hosts import CLOSED, LIVE, SILENT, resolve, silent
from tests.support.identity.key_server import KeyServer, answer, chunked
from weft.kernel.outgoing.http1 import HEAD_BYTES_MAX
from weft.kernel.outgoing.outside import FetchFailed, get, request

MOST = 64 * 1024
PATIENCE_S = 10.0


@pytest.mark.parametrize("said", [answer(b"{}"), chunked(b"{}")])
async def test_fetch_completes_when_server_keeps_connection_open(server: KeyServer, said: bytes) -> None:
    server.says = said
    assert await get(server.uri, PATIENCE_S, MOST) == b"{}"
    (head,) = server.asked
    assert head.startswith(b"GET /keys?v=1 HTTP/1.1\r\nHost: localhost:%d\r\n" % server.port)


async def test_unresponsive_address_is_skipped(server: KeyServer, monkeypatch: pytest.MonkeyPatch) -> None:
    server.says = answer(b"{}")
    resolve(monkeypatch, SILENT, LIVE, name="localhost")
    with silent(server.port):
        assert await get(server.uri, PATIENCE_S, MOST) == b"{}"


async def test_fetch_does_not_fall_back_to_forbidden_address(
    server: KeyServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.says = answer(b"{}")
    monkeypatch.setattr("weft.kernel.cloud_metadata._METADATA", {ip_address(LIVE)})
    resolve(monkeypatch, CLOSED, LIVE, name="localhost")
    with pytest.raises(FetchFailed, match="refused"):
        await get(server.uri, PATIENCE_S, MOST)
    assert not server.asked


REFUSED = {
    "is 404, not 200": answer(b"", "404 Not Found"),
    "is 302, not 200; redirects are not followed": answer(b"", "302 Found", "Location: https://localhost/"),
    "over": answer(b"x" * (HEAD_BYTES_MAX + MOST)),
    f"the document is over {MOST} bytes": answer(b"x" * (MOST + 1)),
    "is not HTTP": b"SSH-2.0-OpenSSH\r\n\r\n",
    "no response in 0.3 s": None,
}


@pytest.mark.parametrize("why", REFUSED)
async def test_invalid_response_fails_fetch(server: KeyServer, why: str) -> None:
    server.says = REFUSED[why]
    server.closes = why == "is not HTTP"
    with pytest.raises(FetchFailed, match=why):
        await get(server.uri, 0.3 if server.says is None else PATIENCE_S, MOST)


async def test_slow_body_hits_overall_timeout(server: KeyServer) -> None:
    """The time is for the whole, not for each octet."""
    server.says = b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nx"
    with pytest.raises(FetchFailed, match=r"no response in 0\.3 s"):
        await get(server.uri, 0.3, MOST)


async def test_server_failing_tls_verification_gets_no_request(
    server: KeyServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.says = answer(b"{}")
    with pytest.raises(FetchFailed, match=r"(?i)verify"):
        await get(server.uri.replace("localhost", "127.0.0.1"), PATIENCE_S, MOST)
    monkeypatch.delenv("SSL_CERT_FILE")
    with pytest.raises(FetchFailed, match=r"(?i)verify"):
        await get(server.uri, PATIENCE_S, MOST)
    assert server.asked == []


METADATA = ("169.254.169.254", "[fe80::1]", "0.0.0.0", "[::ffff:169.254.169.254]", "100.100.100.200")


@pytest.mark.invariant("probes")
@pytest.mark.parametrize("host", [*METADATA, "[fd00:ec2::254]", "[fd20:ce::254]", "192.0.0.192", "224.0.0.1"])
async def test_cloud_metadata_address_is_not_dialled(host, monkeypatch) -> None:
    monkeypatch.setattr("weft.kernel.dialling.open_connection", lambda *_, **__: pytest.fail("it dialled"))
    with pytest.raises(FetchFailed, match="a forbidden address"):
        await get(f"https://{host}/keys", PATIENCE_S, MOST)


@pytest.mark.invariant("probes")
async def test_hostname_resolving_to_cloud_metadata_is_rejected(monkeypatch, metadata_address) -> None:
    async def resolved(*_: Any, **__: Any) -> list[Any]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (metadata_address, 443))]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", resolved)
    with pytest.raises(FetchFailed, match="a forbidden address"):
        await get("https://keys.example/", PATIENCE_S, MOST)


@pytest.mark.parametrize(
    ("uri", "why"),
    [
        ("ftp://localhost/", "is not a valid http"),
        ("https://", "is not a valid http"),
        ("https://localhost:99999/", "is not a valid http"),
        ("https://localhost/\r\nx: y", "is not a valid http"),
        ("https://localhost/a b", "is not a valid http"),
        ("http://192.0.2.1/", "https, except on loopback"),
        ("https://localhost:1/", "refused|Connect"),
    ],
)
async def test_unusable_uri_fails_with_reason(uri: str, why: str) -> None:
    with pytest.raises(FetchFailed, match=why):
        await get(uri, PATIENCE_S, MOST)


async def test_form_is_posted_and_json_of_any_status_is_returned(server: KeyServer) -> None:
    server.says = answer(b'{"error": "invalid_grant"}', "400 Bad Request")
    response = await request(server.uri, form={"code": "a b&c"}, headers={"Authorization": "Basic eA=="})
    assert (response.status, response.json()) == (400, {"error": "invalid_grant"})
    (head,) = server.asked
    assert head.startswith(b"POST /keys?v=1 ")
    assert b"Authorization: Basic eA==\r\n" in head
    assert b"Content-Length: %d\r\n" % len("code=a+b%26c") in head


async def test_header_cannot_add_line(server: KeyServer) -> None:
    with pytest.raises(FetchFailed, match="control character"):
        await request(server.uri, headers={"Authorization": "a\r\nHost: b"})
    assert not server.asked


async def test_compressed_document_is_bounded_too(server: KeyServer) -> None:
    server.says = answer(gzip.compress(b"{}"), "200 OK", "Content-Encoding: gzip")
    assert await get(server.uri, PATIENCE_S, MOST) == b"{}"
    server.says = answer(gzip.compress(bytes(MOST + 1)), "200 OK", "Content-Encoding: gzip")
    with pytest.raises(FetchFailed, match="the document is over"):
        await get(server.uri, PATIENCE_S, MOST)
