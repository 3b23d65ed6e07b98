"""An HTTP application that passes each request on with its trace headers: relay_app.py PORT [NEXT_PORT].

The last one of a chain answers with those headers, and with status 500 for `/fail`.
"""

import json
import sys
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Relay(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        trace = {name: self.headers[name] for name in ("traceparent", "b3") if name in self.headers}
        status, body = 500 if self.path == "/fail" else 200, json.dumps(trace).encode()
        for port in sys.argv[2:]:
            with closing(HTTPConnection("127.0.0.1", int(port), timeout=30)) as upstream:
                upstream.request("GET", self.path, headers=trace)
                answer = upstream.getresponse()
                status, body = answer.status, answer.read()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Relay).serve_forever()
