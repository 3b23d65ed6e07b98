"""A connection that NTLM or Negotiate has logged in serves no other request."""

import base64
import contextlib
import re

import pytest

from sidecar.config.snapshot import Protocol
from sidecar.h2.block import NO_EXTRA
from sidecar.http1.encoder import LOGIN, RequestEncoder
from sidecar.http1.logins import needs_next_leg
from tests.support.data_plane.http1 import calling, pair, raw_app
from tests.support.waiting import until

GET = ((":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "a"))
CHALLENGE = base64.b64encode(b"NTLMSSP\0\2\0\0\0" + bytes(36))
INCOMPLETE = base64.b64encode(bytes.fromhex("a1143012a0030a0101a10b06092a864886f712010202"))
REJECTED = base64.b64encode(bytes.fromhex("a1073005a0030a0102"))
COMPLETED = base64.b64encode(bytes.fromhex("a181b73081b4a0030a0100a10b06092a864886f712010202"))
KERBEROS_REPLY = base64.b64encode(bytes.fromhex("60819806092a864886f71201020202006f8188"))


class Payroll:
    """Remembers the user of each connection. The token `hello` is the first leg of three."""

    def __init__(self):
        self.connections = 0

    async def serve(self, reader, writer):
        self.connections += 1
        user = b""
        is_challenged = False
        while head := await reader.readuntil(b"\r\n\r\n"):
            sent = re.search(rb"(?i)\n(proxy-)?authorization: (\w+) (\w+)", head)
            is_proxy, scheme, token = sent.groups() if sent else (None, b"", b"")
            challenge = b"NTLM"
            if token == b"hello":
                is_challenged = True
                challenge = scheme + b" " + CHALLENGE
            elif token and (is_challenged or scheme.lower() != b"ntlm"):
                user = token
            refusal = b"407 No\r\nProxy" if is_proxy else b"401 No\r\nWWW"
            status = b"200 OK" if user else b"%b-Authenticate: %b" % (refusal, challenge)
            writer.write(b"HTTP/1.1 %b\r\nContent-Length: %d\r\n\r\n%b" % (status, len(user), user))


@contextlib.asynccontextmanager
async def _calling_payroll(protocol=Protocol.HTTP):
    payroll = Payroll()
    async with (
        raw_app(payroll.serve) as app,
        pair(app, protocol=protocol, app_protocol=protocol) as there,
        calling(there.port) as own,
        calling(there.port) as other,
    ):
        yield payroll, own, other


async def _ask(connection, *fields):
    reader, writer = connection
    writer.write(b"\r\n".join((b"GET / HTTP/1.1\r\nHost: a", *fields, b"\r\n")))
    head = await reader.readuntil(b"\r\n\r\n")
    return int(head[9:12]), await reader.readexactly(int(re.search(rb"(?i)length: (\d+)", head)[1]))


@pytest.mark.parametrize(
    "fields",
    [
        [b"Authorization: Negotiate admin"],
        [b"AUTHORIZATION:  nEGOTIATE admin"],
        [b"Authorization: Kerberos admin"],
        [b"Proxy-Authorization: Negotiate admin"],
        [b"Authorization: Negotiate admin", b"Authorization: Basic eA"],
    ],
)
async def test_login_of_one_leg_works_and_passes_to_no_other_caller(fields):
    async with _calling_payroll() as (_, own, other):
        assert await _ask(other) == (401, b"")
        for _ in range(2):
            assert await _ask(own, *fields) == (200, b"admin")
            assert await _ask(other) == (401, b"")


async def test_other_credentials_keep_the_connection():
    async with _calling_payroll() as (payroll, own, _):
        for _ in range(3):
            assert await _ask(own, b"Authorization: Bearer ntlm") == (200, b"ntlm")
        assert payroll.connections == 1


@pytest.mark.parametrize(
    "field", [b"Authorization: NTLM", b"Authorization: Negotiate", b"Proxy-Authorization: NTLM"]
)
async def test_login_of_three_legs_is_refused_with_its_remedy(field):
    async with _calling_payroll() as (_, own, other):
        status, body = await _ask(own, field + b" hello")
        assert status == 400
        assert b'of its own to orders; carry it as TCP, by Protocol = "tcp"' in body
        assert await _ask(own, b"Authorization: NTLM admin") == (401, b"")
        assert await _ask(other) == (401, b"")


async def test_login_of_three_legs_works_over_tcp():
    async with _calling_payroll(Protocol.TCP) as (_, own, other):
        assert await _ask(own, b"Authorization: NTLM hello") == (401, b"")
        assert await _ask(own, b"Authorization: NTLM admin") == (200, b"admin")
        assert await _ask(other) == (401, b"")
        assert await _ask(own) == (200, b"admin")


async def test_challenge_in_http2_is_refused_and_ends_its_connection(plain):
    caller, app, sid = await plain.opened((*GET, ("authorization", "NTLM hello")))
    app.headers(sid, ((":status", "401"), ("www-authenticate", f"NTLM {CHALLENGE.decode()}")), end=True)
    (head,) = (await caller.over(1)).blocks
    assert (head[":status"], head["x-weft-reason"]) == ("400", "wrong_protocol")
    await until(lambda: app.closed, "the connection is closed")


def test_login_that_a_rule_reads_or_sets_is_noticed():
    encoder = RequestEncoder()
    head = tuple((name.encode(), value.encode()) for name, value in GET)
    encoder.encode((*head, (b"authorization", b"NTLM x")), NO_EXTRA)
    assert encoder.marks & LOGIN
    encoder.encode(head, NO_EXTRA)
    assert not encoder.marks & LOGIN


@pytest.mark.parametrize(
    ("sent", "challenges", "expected"),
    [
        (b"NTLM x", [b"Basic", b"ntlm " + CHALLENGE], True),
        (b"Negotiate x", [b'Basic realm="a", Negotiate %b, NTLM' % INCOMPLETE], True),
        (b"Negotiate x", [b"Negotiate " + REJECTED], False),
        (b"Negotiate x", [b"Negotiate " + COMPLETED], False),
        (b"Kerberos x", [b"Kerberos " + KERBEROS_REPLY], False),
        (b"Negotiate x", [b"Negotiate", b"NTLM"], False),
        (b"Negotiate x", [b'Negotiate realm="a"'], False),
        (b"Basic x", [b"Negotiate " + INCOMPLETE], False),
    ],
)
def test_only_a_challenge_that_continues_a_login_needs_its_connection(sent, challenges, expected):
    response = [(b"www-authenticate", challenge) for challenge in challenges]
    assert needs_next_leg([(b"authorization", sent)], 401, response) is expected
