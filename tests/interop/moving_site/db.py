"""A database that registers with py-consul. Its arguments are its name, role, bound and registered address.

It answers `/name` with its name, or refuses the write with 409 as a replica. `/promote` makes it a primary.
"""

import signal
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import consul

NAME, role, BIND, ADDRESS = sys.argv[1:]
PORT = 5432


def register():
    check = consul.Check.tcp(ADDRESS, PORT, "1s") | {"Status": "passing"}
    agent = consul.Consul().agent  # reads CONSUL_HTTP_ADDR and CONSUL_HTTP_TOKEN
    agent.service.register("db", f"db-{PORT}", ADDRESS, PORT, tags=[role], check=check)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        global role
        if self.path == "/promote":
            role = "primary"
            register()
        is_scrape = self.path == "/metrics"
        body = f'shop_info{{name="{NAME}"}} 1\n' if is_scrape else NAME
        self.send_response(200 if is_scrape or role == "primary" else 409)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer((BIND, PORT), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
register()
signal.pause()
