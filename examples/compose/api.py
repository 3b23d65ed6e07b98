"""Counts its visits in Redis. The argument is the address to listen on; without one, it counts once."""

import socket
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def count() -> str:
    with socket.create_connection(("redis", 6379), timeout=15) as redis:
        redis.sendall(b"INCR visits\r\n")
        return f"visit {int(redis.recv(64)[1:])} at {socket.gethostname()}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = f"{count()}\n".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


if __name__ == "__main__":
    if sys.argv[1:]:
        ThreadingHTTPServer((sys.argv[1], 8000), Handler).serve_forever()
    print(count())
