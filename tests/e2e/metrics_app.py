"""An application that uses prometheus-client: metrics_app.py PORT ORDERS.

It serves its metrics at any path: never at /slow, with 100,000 series at /large, and as an older
library would at /old, in plain text and gzip whatever was asked for.
"""

import sys
import threading
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIServer, make_server

from prometheus_client import REGISTRY, Counter, make_wsgi_app
from prometheus_client.core import GaugeMetricFamily

LARGE_SERIES = 100_000


class Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True


class Large:
    def collect(self):
        family = GaugeMetricFamily("stock", "Items in stock.", labels=["item"])
        for number in range(LARGE_SERIES):
            family.add_metric([f"item-{number:040}"], number)
        yield family


def application(environment, start_response):
    path = environment["PATH_INFO"]
    if path == "/slow":
        threading.Event().wait()
    if path == "/old":
        environment |= {"HTTP_ACCEPT": "text/plain", "HTTP_ACCEPT_ENCODING": "gzip"}
    return make_wsgi_app(Large() if path == "/large" else REGISTRY)(environment, start_response)


if __name__ == "__main__":
    Counter("orders", "Orders taken.").inc(int(sys.argv[2]))
    make_server("127.0.0.1", int(sys.argv[1]), application, Server).serve_forever()
