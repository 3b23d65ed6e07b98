"""The application behind a transparent proxy, and a wait that suits slow hosts."""

APPLICATION = """
import sys, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Caller(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        time.sleep(0.3 if self.path == "/slow" else 0)
        caller = self.headers.get("x-forwarded-client-cert", "plain").rpartition("/svc/")[2].encode()
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%b" % (len(caller), caller))
ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Caller).serve_forever()
"""
