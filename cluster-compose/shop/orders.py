"""Orders: says which instance answers."""

import os
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

NAME = os.environ.get("NAME", socket.gethostname())
PORT = int(os.environ.get("PORT", "9001"))


class Orders(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1  # head and body leave together: no proxy can retry a response that has begun

    def do_GET(self) -> None:
        text = f"3 orders, says {NAME}\n".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


ThreadingHTTPServer(("127.0.0.1", PORT), Orders).serve_forever()
