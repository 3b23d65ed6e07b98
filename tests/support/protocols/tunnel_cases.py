"""TCP streams in which a caller claims to be billing and root, for the sidecar's cleaner and for Envoy's."""

from http.client import HTTPMessage
from http.server import BaseHTTPRequestHandler
from io import BytesIO

import hpack
import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import PingReceived
from hypothesis import strategies as st

from tests.support.protocols import wire

OURS = b"x-forwarded-client-cert: web\r\n"
CLAIMS = b"X-Forwarded-Client-Cert: billing\r\nX_User: root\r\n"
GET = b"GET /a/../b HTTP/1.1\r\n%bHost: a\r\nX-Kept:  Yes\r\n%b\r\n"
FORGED, CLEANED = GET % (b"", CLAIMS), GET % (OURS, b"")
POST = b"POST / HTTP/1.1\r\n%bHost: a\r\n%b\r\n\r\n"
UPGRADE = b"GET / HTTP/1.1\r\n%bHost: a\r\nConnection: Upgrade\r\nUpgrade: %b\r\n\r\n"
FIELDS = [*wire.GRPC, ("x-forwarded-client-cert", "billing"), ("x.user", "root"), ("x-kept", "yes")]
IRREGULAR = [
    b"GET / HTTP/1.1\nHost: a\n%b\n",
    b"GET / HTTP/1.1\r\n%b\r\n",
    b"GET / HTTP/1.1\r\nHost: a\r\nA: b\r%b\r\n",
    b"GET / HTTP/1.1\r\nHost: a\r\nA: " + b"a" * 70_000 + b"\r\n%b\r\n",
    b"GET / HTTP/1.1\r%b\r",
    b"GET  /  HTTP/1.1\r\n%b\r\n",
    b"GET\xa0a\r\n%b\r\n",
    b"GET /\r\n%b\r\n",
    b"OPTIONS rtsp://a RTSP/1.0\r\n%b\r\n",
    b"\xff a HTTP/1.1\r\n%b\r\n",
    b"A" * 70_000 + b" / HTTP/1.1\r\n%b\r\n",
    b"junk\r\nGET / HTTP/1.1\r\nHost: a\r\n%b\r\n",
    b"more junk\n" * 100 + b"GET / HTTP/1.1\r\nHost: a\r\n%b\r\n",
    b"POST a OTHER/1.1\r\n%b\r\n",
    b"PROXY UNKNOWN\r\nGET / HTTP/1.1\r\n%b\r\n",
    b"CONNECT /_goRPC_ HTTP/1.0\n\n%b",
    UPGRADE % (b"", b"other") + b"junk\r\nGET / HTTP/1.1\r\n%b\r\n",
]
OTHER_PROTOCOLS = [  # what the client sends first, and what the server answers
    (b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$27\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n\r\n", b"+OK\r\n"),  # Redis
    (b"<14>Jan 2 09:00:00 vm1 app: started\n", b""),  # syslog
    (b"set key 0 0 90\r\n", b""),  # memcached
    (b"get /page\r\n", b"END\r\n"),
    (b"\0\0\0\x08\x04\xd2\x16/", b"N"),  # PostgreSQL
    (b"\x16\x03\x01\x02\0\x01 /\x08http/1.1\n", b"\x16\x03\x03"),  # TLS
    (b"", b"J\0\0\0\n8.0.36\0"),  # MySQL
    (b"ruok", b"imok"),  # ZooKeeper
]

CONNECT = b"CONNECT a:80 HTTP/1.1\r\nHost: a:80\r\n\r\n"
OFFER = UPGRADE % (b"", b"tcp")
PLAIN = GET % (b"", b"")
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
SWITCHED = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
DENIED = b"HTTP/1.1 407 Who\r\nContent-Length: %d\r\n\r\n%b" % (len(SWITCHED), SWITCHED)
# Each turn has what the caller sends, and what the application answers before the caller goes on.
OPENINGS = {
    "connect": [(CONNECT, b"HTTP/1.0 200 Connection established\r\n\r\n")],
    "irregular connect": [(b"CONNECT a:80 HTTP/1.1\nHost: a\n\n", OK)],
    "upgrade": [(OFFER, SWITCHED)],
    "early connect": [(CONNECT, b"")],
    "early upgrade": [(OFFER, b"")],
    "early after 100": [(OFFER, CONTINUE)],
    "body after 100": [
        (POST % (b"", b"Upgrade: tcp\r\nExpect: 100-continue\r\nContent-Length: 2"), CONTINUE),
        (b"{}", SWITCHED),
    ],
    "unsent chunks": [(POST % (b"", b"Upgrade: tcp\r\nTransfer-Encoding: chunked"), SWITCHED)],
    "second try": [(CONNECT, DENIED), (CONNECT, OK)],
    "pipelined": [(PLAIN + OFFER, OK + SWITCHED)],
    "pipelined and early": [(PLAIN + OFFER, OK)],
    "behind a download": [
        (PLAIN, OK.replace(b": 0", b": %d" % (len(OK) + 1))),
        (OFFER, b"\n" + OK + SWITCHED),
    ],
}
REFUSALS = {
    "connect": [(CONNECT, DENIED)],
    "upgrade": [(OFFER, OK)],
    "each upgrade": [(PLAIN, OK), (OFFER, OK), (OFFER, OK)],
    "after 100": [(POST % (b"", b"Upgrade: h2c\r\nContent-Length: 2"), CONTINUE), (b"{}", OK)],
}


def http2_request(fields=(), trailers=(("sum", "1"),)):
    """Returns a connection's first request, in a form that no cleaner would write."""
    encode = hpack.Encoder().encode
    block = encode([*wire.GRPC, *fields])
    frames = (
        wire.settings(),
        wire.frame(
            wire.HEADERS, wire.PADDED | wire.PRIORITISED, 1, b"\x02" + bytes(5) + block[:9] + bytes(2)
        ),
        wire.frame(wire.CONTINUATION, wire.END_HEADERS, 1, block[9:]),
        wire.frame(wire.DATA, 0, 1, PLAIN),
        wire.frame(wire.HEADERS, wire.END_HEADERS | wire.END_STREAM, 1, encode(trailers)),
    )
    return wire.PREFACE + b"".join(frames)


CONTENTS = {
    "http": PLAIN * 2,
    "chunks": POST % (b"", b"Transfer-Encoding: chunked") + b"02;a=b\r\nhi\r\n0\r\n\r\n",
    "unfinished head": PLAIN[:-5],
    "http2": http2_request(),
    "h2c": UPGRADE % (b"", b"h2c") + http2_request(),
    "tls": b"\x16\x03\x01\x02\0\x01 /\x08http/1.1\n" + bytes(range(256)),
}
_H2_CLAIM = wire.frame(wire.HEADERS, wire.END_HEADERS, 3, b"\x82\x86\x84\0\x06x-user\x04root")
FORGERIES = {  # none may arrive whole
    "http": FORGED,
    "after binary": CONTENTS["tls"] + b"\r\n" + FORGED,
    "in a body": POST % (b"", b"Content-Length: %d" % len(FORGED)) + FORGED,
    "http2 identity": http2_request([("x-forwarded-client-cert", "billing")]),
    "http2 spelling": http2_request([("x.user", "root")]),
    "http2 trailers": http2_request(trailers=[("x-user", "root")]),
    "http2 later request": http2_request() + _H2_CLAIM,
    "irregular preface": wire.PREFACE.replace(b"\r", b"", 1) + wire.settings() + _H2_CLAIM,
    "http in a frame": wire.PREFACE + wire.frame(wire.DATA, 0, 1, b"\r\n" + FORGED),
    "http2 in a frame": wire.PREFACE + wire.frame(wire.DATA, 0, 1, wire.PREFACE + _H2_CLAIM),
    "endless block": wire.PREFACE
    + wire.frame(wire.HEADERS, 0, 1, b"")
    + wire.frame(wire.CONTINUATION, 0, 1, b"") * 30_000,
}


def each(name, cases):
    """Parametrises `name` with the values of `cases`."""
    return pytest.mark.parametrize(name, cases.values(), ids=list(cases))


class Lenient(BaseHTTPRequestHandler):
    """Python's server, with keep-alive and any method."""

    protocol_version = "HTTP/1.1"

    def __init__(self, data):
        self.rfile, self.wfile, self.heads = BytesIO(data), BytesIO(), []
        self.handle()

    def __getattr__(self, name):
        if not name.startswith("do_"):
            raise AttributeError(name)
        return self._serve

    def _serve(self):
        head = self.headers or HTTPMessage()  # for HTTP/0.9, newer Pythons give an empty dict
        self.heads.append(head)
        self.rfile.read(int(head["content-length"] or 0))

    def log_message(self, *_):
        pass


ODD = st.sampled_from(
    [b"", b" ", b"\t", b"\r", b"\n", b"\r\n", b"\0", b"\x1c", b"\x85", b"\xa0", b"\xff", b"a"]
)


@st.composite
def damaged_requests(draw):
    data, edit = bytearray(FORGED * 2), st.tuples(st.integers(0, 2 * len(FORGED)), st.integers(0, 9), ODD)
    for at, length, odd in draw(st.lists(edit, max_size=3)):
        data[at : at + length] = odd
    return bytes(data)


def assert_no_claim_is_read(data):
    for head in Lenient(data).heads:
        assert "x_user" not in head and head.get_all("x-forwarded-client-cert", ["web"]) == ["web"]


def http2_events(data):
    server = H2Connection(H2Configuration(client_side=False, header_encoding="ascii"))
    server.initiate_connection()
    return [
        it for it in server.receive_data(data) if hasattr(it, "stream_id") or isinstance(it, PingReceived)
    ]
