"""A running mesh whose applications pass failures on: front calls web, web orders, and orders payments.

Orders holds a connection to db, and web calls search. An intention denies the calls from front to search.
"""

import http.client
import itertools
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import StreamRequestHandler

from tests.support.dev_mesh import HOST, DevMesh
from tests.support.waiting import eventually

UPSTREAMS = {
    "front-1": ["web", "search"],
    "web-1": ["orders", "search"],
    "orders-1": ["payments", "db"],
    "payments-1": [],
    "payments-2": [],
    "search-1": [],
    "db-1": [],
}
NEXT_HOP = {"web-1": "orders", "orders-1": "payments"}
PAUSE_S = 0.05
PATIENCE_S = 0.5  # of the calls to search


def status_of(address: str, timeout: float = 30) -> int:
    with closing(http.client.HTTPConnection(address, timeout=timeout)) as connection:
        connection.request("GET", "/items")
        with connection.getresponse() as response:
            return response.status


class Application(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        status = self.server.answer()
        with suppress(ConnectionError):  # the caller has given up
            self.send_response_only(status)
            self.send_header("Content-Length", "0")
            self.end_headers()


class Database(StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            self.wfile.write(line)


class Chain:
    def __init__(self, folder: Path) -> None:
        self.mesh = DevMesh(folder, "--default-intention", "allow", "--node-name", "vm-1")
        self.ui = f"http://{self.mesh.registry.http}/ui/"
        self.api = self.mesh.registry._ask
        self.members = {}
        self.payments_2 = itertools.repeat(200)  # its next statuses
        self.search_answers = threading.Event()
        self.search_answers.set()

    def answer(self, instance: str) -> int:
        if instance in NEXT_HOP:
            return status_of(self.members[instance].to(NEXT_HOP[instance]))
        if instance == "search-1":
            self.search_answers.wait()
        return next(self.payments_2) if instance == "payments-2" else 200

    def add(self, instance: str, port: int) -> None:
        service, number = instance.split("-")
        member = self.members[instance] = self.mesh.member(service, int(number), UPSTREAMS[instance], port)
        upstreams = [{"DestinationName": it, "LocalBindPort": port} for it, port in member.upstreams.items()]
        check = {"TCP": f"{HOST}:{port}", "Interval": "5s", "Status": "passing"}
        self.mesh.enrol(member, {"Upstreams": upstreams}, Check=check)
        self.mesh.start_sidecar(member)

    def keep_calling(self, caller: str, upstream: str, timeout: float, stop: threading.Event) -> None:
        while not stop.wait(PAUSE_S):
            with suppress(TimeoutError):
                status_of(self.members[caller].to(upstream), timeout)

    def keep_querying(self, stop: threading.Event) -> None:
        """All on one connection, which the sidecars carry as plain TCP."""
        with socket.create_connection((HOST, self.members["orders-1"].upstreams["db"]), timeout=30) as pooled:
            while not stop.wait(10 * PAUSE_S):
                pooled.sendall(b"select 1;\n")
                assert pooled.recv(1000)


@contextmanager
def running_chain(folder: Path) -> Iterator[Chain]:
    with ExitStack() as stack:
        chain = Chain(folder)
        stack.callback(chain.mesh.close)
        for service in "web", "orders", "payments", "search":
            chain.api("PUT", "config", {"Kind": "service-defaults", "Name": service, "Protocol": "http"})
        chain.mesh.registry.intend("front", "search", "deny")
        for instance in UPSTREAMS:
            handler = Database if instance == "db-1" else Application
            server = stack.enter_context(ThreadingHTTPServer((HOST, 0), handler))
            server.answer = lambda instance=instance: chain.answer(instance)
            threading.Thread(target=server.serve_forever, args=[PAUSE_S]).start()
            stack.callback(server.shutdown)
            chain.add(instance, server.server_port)
        chain.mesh.wait(*chain.members.values())
        eventually(lambda: status_of(chain.members["front-1"].to("web")) == 200, "calls pass the chain")
        stop, threads = threading.Event(), stack.enter_context(ThreadPoolExecutor(4))
        stack.callback(stop.set)
        stack.callback(chain.search_answers.set)
        callers = [
            threads.submit(chain.keep_calling, "front-1", "web", 30, stop),
            threads.submit(chain.keep_calling, "web-1", "search", PATIENCE_S, stop),
            threads.submit(chain.keep_calling, "front-1", "search", 30, stop),
            threads.submit(chain.keep_querying, stop),
        ]
        yield chain
    for caller in callers:
        caller.result()
