"""Both clients of outside traffic, behind a proxy."""

import asyncio
import socket
import ssl
import traceback

import pytest
import uvloop
from structlog.testing import capture_logs

from tests.support.faults.multi_address_hosts import resolve
from tests.support.identity.key_server import OUTSIDE_NAME, answer
from tests.support.other_programs.forward_proxy import ForwardProxy
from tests.support.processes import free_port
from weft.kernel.outgoing import outside, routes
from weft.kernel.outgoing.blocking_sessions import outside_session
from weft.kernel.outgoing.routes import FetchFailed

pytestmark = pytest.mark.real_time

PATIENCE_S = 20.0
CREDENTIALS, ENCODED = "ann:hunter2", "YW5uOmh1bnRlcjI="


def get_by_requests(url):
    with outside_session() as session:
        return session.get(url, timeout=PATIENCE_S).content


CLIENTS = {
    "asyncio": lambda url: outside.get(url, PATIENCE_S),
    "uvloop": lambda url: asyncio.to_thread(lambda: uvloop.run(outside.get(url, PATIENCE_S))),
    "requests": lambda url: asyncio.to_thread(get_by_requests, url),
}


@pytest.fixture(params=CLIENTS)
def get(request):
    return CLIENTS[request.param]


@pytest.fixture
def url(server):
    return f"https://{OUTSIDE_NAME}:{server.port}/keys"


async def test_only_proxy_gets_its_credentials(get, url, server, proxy, monkeypatch):
    monkeypatch.setenv("https_proxy", f"{CREDENTIALS}@{proxy.address}")
    assert await get(url) == b"{}"
    (head,) = proxy.asked
    assert head.startswith(f"CONNECT {OUTSIDE_NAME}:{server.port} ")
    assert f"Proxy-Authorization: Basic {ENCODED}\r\n" in head
    assert ENCODED.encode() not in server.asked[0]


async def test_name_that_only_proxy_knows_is_reached(get, url, proxy, monkeypatch):
    real = socket.getaddrinfo

    def look_up(host, *more, **named):
        if host == OUTSIDE_NAME:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return real(host, *more, **named)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    resolve(monkeypatch, name="")  # leads uvloop to the same function
    assert await get(url) == b"{}"


async def test_proxy_may_speak_tls(get, url, server, proxy, monkeypatch):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(server.trust)
    secure = await ForwardProxy().start(tls)
    try:
        monkeypatch.setenv("https_proxy", f"https://localhost:{secure.port}")
        assert await get(url) == b"{}"
        assert len(secure.asked) == 1
    finally:
        await secure.stop()


async def test_host_in_no_proxy_is_called_directly(get, url, proxy, monkeypatch):
    monkeypatch.setenv("NO_PROXY", "10.0.0.0/8, .example.test")
    assert await get(url) == b"{}"
    assert not proxy.asked


async def test_certificate_is_verified_through_proxy(get, url, server, proxy, monkeypatch):
    monkeypatch.delenv("SSL_CERT_FILE")
    with pytest.raises((FetchFailed, OSError), match="CERTIFICATE_VERIFY_FAILED"):
        await get(url)
    assert proxy.asked
    assert not server.asked


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (407, "requires authentication (status 407): check the user and password in https_proxy"),
        (401, "requires authentication (status 401): check the user and password in https_proxy"),
        (403, "refuses {target} (status 403): allow it there, or add it to no_proxy"),
        (502, "cannot reach {target} (status 502): check the host, or add it to no_proxy"),
    ],
)
async def test_refusal_is_one_line_without_password(get, url, server, proxy, monkeypatch, status, expected):
    monkeypatch.setenv("https_proxy", f"http://{CREDENTIALS}@{proxy.address}")
    proxy.says = answer(CREDENTIALS.encode(), f"{status} Not for {CREDENTIALS}")
    with pytest.raises(FetchFailed) as refused:
        await get(url)
    target = f"{OUTSIDE_NAME}:{server.port}"
    assert str(refused.value) == f"the proxy {proxy.address} {expected.format(target=target)}"
    assert "hunter2" not in "".join(traceback.format_exception(refused.value))


async def test_proxy_that_is_down_is_named(get, url, server, proxy, monkeypatch):
    address = f"127.0.0.1:{free_port()}"
    monkeypatch.setenv("https_proxy", f"http://{CREDENTIALS}@{address}")
    with pytest.raises(FetchFailed, match=rf"^the proxy {address} is unusable \(.+\): check https_proxy$"):
        await get(url)
    assert not server.asked


async def test_unreadable_variable_warns_once_and_connects_directly(get, url, proxy, monkeypatch):
    routes._warn_once.cache_clear()
    monkeypatch.setenv("https_proxy", f"socks5://{CREDENTIALS}@{proxy.address}")
    with capture_logs() as logged:
        assert await get(url) == await get(url) == b"{}"
    (line,) = logged
    assert line["error"].startswith("https_proxy names no HTTP proxy")


@pytest.mark.invariant("probes")
async def test_forward_proxy_is_not_asked_for_a_name_with_a_metadata_address(
    get, url, proxy, metadata_address, monkeypatch
):
    resolve(monkeypatch, metadata_address, name=OUTSIDE_NAME)
    with pytest.raises(FetchFailed, match="a forbidden address"):
        await get(url)
    assert not proxy.asked


@pytest.mark.invariant("probes")
@pytest.mark.parametrize(
    "host", ["169.254.169.254", "0xa9fea9fe", "::ffff:169.254.169.254", "Metadata.Google.Internal."]
)
def test_metadata_host_is_refused_without_a_look_up(host):
    with pytest.raises(FetchFailed, match="a forbidden address"):
        routes.check_host(host, ())
