"""The shop's page. It knows only the ports of its sidecar, on 127.0.0.1."""

import os
import urllib.error
import urllib.request
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

HOST = os.environ.get("BIND", "0.0.0.0")
PORT = int(os.environ.get("PORT", "9000"))
WELCOME = b"Welcome. There are "
PAGES = {
    "/": f"http://127.0.0.1:{PORT + 2}/",  # the upstream orders
    "/peer": f"http://127.0.0.1:{PORT + 3}/",  # orders in the other cluster
}


class Web(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        url = PAGES.get(self.path, PAGES["/"])
        try:
            with urllib.request.urlopen(url, timeout=30) as answer:
                status, text = 200, WELCOME + answer.read()
        except urllib.error.HTTPError as error:
            status, text = error.code, error.read()
        except (OSError, HTTPException) as error:
            status, text = 502, f"{url} does not answer: {error}\n".encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


ThreadingHTTPServer((HOST, PORT), Web).serve_forever()
