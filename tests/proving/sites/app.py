"""An instance of `orders`: `python app.py PORT NAME`. It answers with its name and the request's digest."""

import contextlib
import hashlib
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def answer(path: str, body: bytes, size: int) -> bytes:
    return hashlib.shake_128(path.encode() + body).digest(size)


class Orders(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(float(self.headers["X-Work-S"]))
        content = answer(self.path, body, int(self.headers["X-Size"]))
        self.send_response_only(200)
        self.send_header("X-Instance", sys.argv[2])
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def do_POST(self) -> None:
        self.do_GET()


class Server(ThreadingHTTPServer):
    request_queue_size = 128


if __name__ == "__main__":
    Server(("127.0.0.1", int(sys.argv[1])), Orders).serve_forever()
