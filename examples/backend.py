"""The shop's three simplest services: `python -m examples.backend search|payments|db --listen HOST:PORT`.

`search` and `payments` answer HTTP requests with 200. After SIGUSR1, they fail two in five with 500.
`db` speaks plain TCP, and answers each line with the same line.
"""

import argparse
import itertools
import signal
import socketserver
import sys
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler


class Api(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    statuses: Iterator[int] = itertools.repeat(200)

    def do_GET(self) -> None:
        self.send_response_only(next(Api.statuses))
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_POST = do_GET


class Database(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for line in self.rfile:
            self.wfile.write(line)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 128


def begin_to_fail(*_: object) -> None:
    Api.statuses = itertools.cycle([500, 200, 500, 200, 200])


if __name__ == "__main__":
    handlers = {"search": Api, "payments": Api, "db": Database}
    parser = argparse.ArgumentParser(prog="python -m examples.backend", description="Serves the shop.")
    parser.add_argument("service", choices=handlers)
    parser.add_argument("--listen", required=True, help="host:port")
    options = parser.parse_args()
    host, port = options.listen.rsplit(":", 1)
    signal.signal(signal.SIGUSR1, begin_to_fail)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with Server((host, int(port)), handlers[options.service]) as server, suppress(KeyboardInterrupt):
        server.serve_forever()
