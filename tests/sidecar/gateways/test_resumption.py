"""Who resumes a TLS session at an ingress gateway, and for how long."""

import ssl
from datetime import UTC, datetime

import pytest

from tests.support.data_plane.http1 import calling
from tests.support.data_plane.ingress import (
    certificate,
    gateway,
    listener,
    pair_for,
    route,
    rule,
    running_edge,
    trusting,
)
from tests.support.identity.pki import Domain
from tests.support.processes import free_port
from weft.identity.tls import memory_file

GET = b"GET /seen HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"


@pytest.fixture
async def edge(tmp_path):
    async with running_edge(tmp_path) as it:
        await it.write(certificate("shop"), gateway(listener(it.port, "shop")), route(rule()))
        yield it


@pytest.fixture(params=["TLSv1_2", "TLSv1_3"])
def browser(request):
    return Browser(ssl.TLSVersion[request.param])


class Browser:
    def __init__(self, version):
        self.context, self.session = trusting(), None
        self.context.load_verify_locations(cadata=pair_for("new.test")[0].decode())
        self.context.maximum_version, self.context.check_hostname = version, False

    async def resumes(self, port, name="shop.test"):
        """Gets a page on a new connection, on which it offers the last session."""
        incoming, outgoing, answer = ssl.MemoryBIO(), ssl.MemoryBIO(), b""
        tls = self.context.wrap_bio(incoming, outgoing, server_hostname=name, session=self.session)
        async with calling(port) as (reader, writer):

            async def done(call, *arguments):
                while True:
                    try:
                        return call(*arguments)
                    except ssl.SSLWantReadError:
                        writer.write(outgoing.read())
                        incoming.write(data := await reader.read(65536))
                        assert data

            await done(tls.write, GET)
            while piece := await done(tls.read):
                answer += piece
            tls.unwrap()  # or OpenSSL would discard the session
            writer.write(outgoing.read())
        assert answer.startswith(b"HTTP/1.1 200 ")
        self.session = tls.session
        return tls.session_reused


async def test_a_client_resumes_until_the_ticket_key_is_replaced(edge, browser, monkeypatch):
    outbox, skipped_s = edge.engines["edge"].outbox, 0
    clock = outbox.clock
    monkeypatch.setattr(outbox, "clock", lambda: clock() + skipped_s)
    assert [await browser.resumes(edge.port) for _ in range(3)] == [False, True, True]
    skipped_s = 3300
    assert await browser.resumes(edge.port)
    skipped_s = 3600
    assert [await browser.resumes(edge.port) for _ in range(2)] == [False, True]


async def test_certificate_change_prevents_resumption(edge, browser):
    await browser.resumes(edge.port)
    await edge.write(route(rule(), rule("/new")))
    assert await browser.resumes(edge.port), "other changes keep it"
    await edge.write(certificate("shop", "new.test"))
    assert not await browser.resumes(edge.port)


async def test_session_does_not_resume_on_other_port_or_certificate(edge, browser):
    other = listener(free_port(), "shop", Name="other")
    await edge.write(certificate("new", "new.test"), gateway(listener(edge.port, "shop", "new"), other))
    await browser.resumes(edge.port)
    session = browser.session
    for port, name, resumes in (
        (other["Port"], "shop.test", False),
        (edge.port, "new.test", False),
        (edge.port, "shop.test", True),
    ):
        browser.session = session
        assert await browser.resumes(port, name) == resumes


@pytest.mark.invariant("expiry")
@pytest.mark.parametrize("is_optional", [False, True])
async def test_client_certificate_auth_disables_resumption(edge, browser, is_optional):
    domain = Domain("a.weft", datetime.now(UTC))
    leaf = domain.leaf()
    with memory_file(leaf.chain_pem + leaf.key_pem) as path:
        browser.context.load_cert_chain(path)
    await browser.resumes(edge.port)
    clients = {"CACertificates": domain.root_pem.decode(), "Optional": is_optional}
    await edge.write(gateway(listener(edge.port, "shop", TLS={"FrontendValidation": clients})))
    assert [await browser.resumes(edge.port) for _ in range(3)] == [False] * 3
    assert not browser.session.has_ticket
