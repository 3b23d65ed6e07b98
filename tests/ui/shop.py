"""A running mesh of six services with access control, real sidecars and steady traffic."""

import http.client
import json
import threading
import uuid
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.support.real_processes.dev_mesh import HOST, DevMesh
from tests.support.waiting import eventually
from weft.identity.credential import Credential

CALLS = {  # caller -> upstream -> calls a second
    "web": {"catalog": 9, "orders": 6},
    "catalog": {"stock": 4},
    "orders": {"stock": 2, "payments": 5, "shipping": 3},
    "stock": {},
    "payments": {},
    "shipping": {},
}
EDGES = [(source, destination) for source, upstreams in CALLS.items() for destination in upstreams]
CANARY = {
    "Kind": "service-canary",
    "Name": "orders",
    "ServiceSubset": "v2",
    "Steps": [25, 50, 100],
    "Interval": "1h",
}
ENTRIES = (
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    {
        "Kind": "service-resolver",
        "Name": "orders",
        "DefaultSubset": "v1",
        "Subsets": {it: {"Filter": f"Service.Meta.version == {it}"} for it in ("v1", "v2")},
        "Failover": {"v2": {"ServiceSubset": "v1"}},
    },
    {
        "Kind": "service-router",
        "Name": "orders",
        "Routes": [
            {
                "Match": {"HTTP": {"Header": [{"Name": "x-beta", "Exact": "1"}]}},
                "Destination": {"ServiceSubset": "v2", "NumRetries": 2, "RequestTimeout": "3s"},
            }
        ],
    },
)


class Application(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response_only(500 if self.path == "/broken" else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()


class Shop:
    def __init__(self, folder: Path) -> None:
        self.token = str(uuid.uuid4())
        secret = folder / "token"
        secret.touch(0o600)
        secret.write_text(self.token)
        self.mesh = DevMesh(folder, "--acl", "--management-token-file", str(secret), "--node-name", "vm-1")
        self.ui = f"http://{self.mesh.registry.http}/ui/"
        self.members = {}

    def api(self, method, path, body=None):
        with closing(http.client.HTTPConnection(self.mesh.registry.http, timeout=30)) as connection:
            connection.request(
                method, f"/v1/{path}", body and json.dumps(body), {"X-Consul-Token": self.token}
            )
            response = connection.getresponse()
            text = response.read()
        assert response.status == 200, text
        return json.loads(text or "null")

    def intend(self, source, destination, **intention):
        self.api("PUT", f"connect/intentions/exact?source={source}&destination={destination}", intention)

    def token_with(self, rules):
        policy = self.api("PUT", "acl/policy", {"Name": uuid.uuid4().hex, "Rules": rules})
        return self.api("PUT", "acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]

    def add(self, service, number, app_port):
        member = self.mesh.member(service, number, list(CALLS[service]), app_port)
        upstreams = [{"DestinationName": it, "LocalBindPort": port} for it, port in member.upstreams.items()]
        definition = {
            "ID": member.id,
            "Name": service,
            "Address": HOST,
            "Port": app_port,
            "Meta": {"version": f"v{number}"},
            "Check": {"HTTP": f"http://{HOST}:{app_port}/health", "Interval": "5s", "Status": "passing"},
            "Connect": {"SidecarService": {"Port": member.public_port, "Proxy": {"Upstreams": upstreams}}},
        }
        credential = self.api("PUT", "agent/service/register?credential", definition)
        Credential.from_json(json.dumps(credential)).write(member.credential_path)
        self.mesh.start_sidecar(member)
        self.members[member.id] = member

    def call(self, source, destination, path="/items"):
        """The status of one request through both sidecars."""
        address = self.members[f"{source}-1"].to(destination)
        with closing(http.client.HTTPConnection(address, timeout=30)) as connection:
            connection.request("GET", path)
            with connection.getresponse() as response:
                return response.status

    def count(self, source, destination, path="/items"):
        """How many of 40 requests get each status."""
        return Counter(self.call(source, destination, path) for _ in range(40))

    def keep_calling(self, source, destination, stop):
        while not stop.wait(1 / CALLS[source][destination]):
            self.call(source, destination)


def start_fault(shop, service, **fault):
    fault = {"Percent": 30, "Abort": {"HTTPStatus": 503}} | fault
    shop.api("PUT", "mesh/chaos/experiment", {"Name": "outage-drill", "Service": service, "Fault": fault})


@contextmanager
def running_shop(folder: Path) -> Iterator[Shop]:
    with ExitStack() as stack:
        server = stack.enter_context(ThreadingHTTPServer((HOST, 0), Application))
        threading.Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)
        shop = Shop(folder)
        stack.callback(shop.mesh.close)
        for entry in ENTRIES:
            shop.api("PUT", "config", entry)
        for edge in EDGES:
            shop.intend(*edge, Action="allow")
        for service, number in [*((it, 1) for it in CALLS), ("orders", 2)]:
            shop.add(service, number, server.server_port)
        for member in shop.members.values():
            eventually(member.is_ready, f"{member.id} is ready", child=member.sidecar)
        eventually(lambda: not shop.api("GET", "health/state/critical"), "all checks pass")
        eventually(lambda: all(shop.call(*edge) == 200 for edge in EDGES), "all calls succeed")
        stop, threads = threading.Event(), stack.enter_context(ThreadPoolExecutor(len(EDGES)))
        stack.callback(stop.set)
        callers = [threads.submit(shop.keep_calling, *edge, stop) for edge in EDGES]
        yield shop
    for caller in callers:
        caller.result()
