"""`weft gateway egress` between a real sidecar and HTTPS servers on loopback."""

import contextlib
import http.client
import json
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import grpc
import pytest

from tests.support.identity.pki import self_signed_pem
from tests.support.processes import Processes, free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually

NAME = "api.pay.example"
PROTOCOLS = {"pay": "http", "raw": "tcp", "rpc": "grpc"}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = json.dumps({name.lower(): value for name, value in self.headers.items()}).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))


class EgressMesh:
    def __init__(self, stack, folder):
        self.folder = folder
        self.chain, self.key = self_signed_pem(NAME)
        self.pem, self.key_file = folder / "server.pem", folder / "server.key"
        self.pem.write_bytes(self.chain)
        self.key_file.write_bytes(self.key)
        self.port = self._https(stack)
        self.dev = stack.enter_context(running_dev("--default-intention", "deny"))
        self.upstreams = {name: free_port() for name in PROTOCOLS}
        for name, protocol in PROTOCOLS.items():
            self.write("service-defaults", name, Protocol=protocol)
            self.dev.intention("web", name, "allow")
        self.register("pay", self.port)
        self.register("raw", self.port)
        processes, at = stack.enter_context(Processes(folder)), f"--http-addr={self.dev.http}"
        flags = [f"--upstream={name}={port}" for name, port in self.upstreams.items()]
        flags.append(sidecar_port_flag())
        processes.start_weft("egress", "gateway", "egress", f"--port={free_port()}", at, "--drain-timeout=0")
        processes.start_weft("web", "sidecar", "--service=web", *flags, at, "--drain-timeout=0")

    def _https(self, stack):
        """It asks for a client certificate."""
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=self.pem)
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_cert_chain(self.pem, self.key_file)
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        stack.callback(server.shutdown)
        return server.server_port

    def write(self, kind, name, **fields):
        self.dev.ok("PUT", "/v1/config", {"Kind": kind, "Name": name, **fields})

    def register(self, name, port):
        service = {"Service": name, "ID": f"{name}-{port}", "Port": port}
        self.dev.ok(
            "PUT", "/v1/catalog/register", {"Node": "outside", "Address": "127.0.0.1", "Service": service}
        )

    def link(self, **fields):
        files = {"CAFile": str(self.pem), "CertFile": str(self.pem), "KeyFile": str(self.key_file)}
        services = [{"Name": "*", "SNI": NAME, **files, **fields}]
        self.write("terminating-gateway", "terminating-gateway", Services=services)

    def get(self, service="pay", path="/"):
        conn = http.client.HTTPConnection("127.0.0.1", self.upstreams[service], timeout=20)
        with contextlib.closing(conn), contextlib.suppress(OSError):
            conn.request("GET", path, headers={"Host": "asked"})
            answer = conn.getresponse()
            return answer.status, answer.read()
        return 0, b""

    def comes_to(self, status, *request):
        eventually(lambda: self.get(*request)[0] == status, f"status {status}")


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield EgressMesh(stack, tmp_path_factory.mktemp("egress"))


@pytest.fixture
def world(running):
    running.link()
    running.dev.call("DELETE", "/v1/config/egress/global")
    running.write("service-intentions", "pay", Sources=[{"Name": "web", "Action": "allow"}])
    running.comes_to(200)
    return running


def test_external_server_sees_rewritten_host_and_no_spiffe_id(world):
    seen = json.loads(world.get()[1])
    assert seen["host"] == f"{NAME}:{world.port}"
    assert "spiffe" not in str(seen)
    world.link(DisableAutoHostRewrite=True)
    eventually(lambda: b'"asked"' in world.get()[1], "the host stays")


def test_gateway_originates_tls_for_tcp_and_grpc(world):
    world.comes_to(200, "raw")
    echo = grpc.unary_unary_rpc_method_handler(lambda request, _: request)
    with (
        ThreadPoolExecutor(1) as pool,
        grpc.insecure_channel(f"127.0.0.1:{world.upstreams['rpc']}") as channel,
    ):
        server = grpc.server(pool, [grpc.method_handlers_generic_handler("a.B", {"C": echo})])
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(world.key, world.chain)]))
        server.start()
        try:
            world.register("rpc", port)
            call = channel.unary_unary("/a.B/C")
            eventually(lambda: not call.future(b"", timeout=10).exception(), "a call succeeds")
            assert call(b"tea", timeout=10) == b"tea"
        finally:
            server.stop(None).wait()


def test_egress_gateway_enforces_intentions_per_linked_service(world):
    permission = {"Action": "allow", "HTTP": {"PathExact": "/open"}}
    world.write("service-intentions", "pay", Sources=[{"Name": "web", "Permissions": [permission]}])
    world.comes_to(403)
    assert world.get("pay", "/open")[0] == world.get("raw")[0] == 200


def test_egress_allow_list_is_enforced(world):
    world.write("egress", "global", Rules=[{"Name": "other", "Hosts": ["127.0.0.2"]}])
    world.comes_to(403)
    assert world.get("raw")[0] == 0
    rule = {"Name": "pay", "Hosts": ["127.0.0.1"], "Ports": [world.port]}
    for sources, status in ([], 200), (["web"], 403), (["terminating-gateway"], 200):
        world.write("egress", "global", Rules=[rule | {"Sources": sources}])
        world.comes_to(status)


@pytest.mark.parametrize("fields", [{"SNI": "other.example"}, {"CAFile": "missing.pem"}, {"Name": "raw"}])
def test_call_fails_on_wrong_tls_name_missing_file_or_unlinked_service(world, fields):
    world.link(**fields)
    world.comes_to(503)


def test_untrusted_server_is_rejected_until_ca_file_is_fixed(world):
    roots = world.folder / "roots.pem"
    roots.write_bytes(self_signed_pem(NAME)[0])
    world.link(CAFile=str(roots))
    world.comes_to(503)
    roots.write_bytes(world.chain)
    world.comes_to(200)


def test_egress_gateway_avoids_dead_instance_without_failing_requests(world):
    world.register("pay", free_port())
    eventually(lambda: f'"{NAME}"'.encode() in world.get()[1], "the gateway knows two ports")
    with ThreadPoolExecutor(4) as pool:
        assert {status for status, _ in pool.map(world.get, ["pay", "raw"] * 20)} == {200}
