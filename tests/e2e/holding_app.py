"""An HTTP application that can hold a request, and its caller."""

import contextlib
import http.client
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.paths.append(self.path)
        if self.path == "/slow":
            self.server.arrived.set()
            self.server.released.wait(60)
        self.wfile.write(
            b"HTTP/1.0 200 OK\r\n\r\n" + self.headers.get("x-forwarded-client-cert", "").encode()
        )


def get(port, path="/"):
    """Returns the status and the body. The status is 0 if the connection fails or the response is cut."""
    conn = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    with contextlib.closing(conn), contextlib.suppress(OSError, http.client.IncompleteRead):
        conn.request("GET", path)
        answer = conn.getresponse()
        return answer.status, answer.read()
    return 0, b""


@contextlib.contextmanager
def holding_app():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.arrived, server.released = threading.Event(), threading.Event()
        server.paths = []
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield server
        finally:
            server.released.set()
            server.shutdown()


@pytest.fixture
def app():
    with holding_app() as server:
        yield server
