"""TCP streams in which a caller claims to be billing and root, for the sidecar's cleaner and for Envoy's."""

from http.client import HTTPMessage
from http.server import BaseHTTPRequestHandler
from io import BytesIO

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import PingReceived
from hypothesis import strategies as st

from tests.support import wire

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
