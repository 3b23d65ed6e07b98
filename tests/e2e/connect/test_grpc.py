"""`weft connect grpc` with the real libraries: a client calls a server, and neither has a proxy."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from tests.support.other_programs.xds_clients import LANGUAGES, client_command
from tests.support.processes import Child
from tests.support.waiting import eventually

PYTHON_SERVER = """
import concurrent.futures, grpc, sys
server = grpc.server(concurrent.futures.ThreadPoolExecutor(2), xds=True)
methods = {"Get": grpc.unary_unary_rpc_method_handler(lambda request, context: b"")}
server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("matrix.Echo", methods)])
server.add_secure_port(sys.argv[1], grpc.xds_server_credentials(grpc.insecure_server_credentials()))
server.start()
server.wait_for_termination()
"""
PYTHON_CLIENT = """
import grpc, grpc.experimental
credentials = grpc.xds_channel_credentials(grpc.experimental.insecure_channel_credentials())
with grpc.secure_channel("xds:///orders", credentials) as channel:
    for number, method in enumerate(("Get", "Unknown", "Get")):
        call = channel.unary_unary(f"/matrix.Echo/{method}")
        print(call.future(b"", timeout=30, wait_for_ready=not number).code().name)
"""


def connected(instance, *command):
    folder = instance.machine.folder / instance.id
    instance.connect("grpc", "-service", instance.service, "-dir", str(folder), "--", *command)
    eventually((folder / "bootstrap.json").exists, "the bootstrap")
    return folder


@contextmanager
def client(language, folder):
    environment = os.environ | {"GRPC_XDS_BOOTSTRAP": str(folder / "bootstrap.json")}
    pipe = subprocess.PIPE
    with Child(client_command(language), stdin=pipe, stdout=pipe, env=environment, text=True) as it:

        def call(service):
            print(f"xds:///{service}\t/matrix.Echo/Get\t20000", file=it.stdin, flush=True)
            return it.stdout.readline().strip()

        yield call
        it.communicate()


@pytest.mark.parametrize("language", LANGUAGES)
def test_intentions_are_enforced_for_proxyless_grpc(machine, language):
    web, orders = machine.add("web-1", "orders"), machine.add("orders-1")
    connected(orders, *client_command(language), "serve", f"127.0.0.1:{orders.public_port}")
    with client(language, connected(web)) as call:
        eventually(lambda: call("orders") == "0\tok", "a call")
        machine.intention("web", "orders", "deny")
        eventually(lambda: call("orders").startswith("7\t"), "PERMISSION_DENIED")
        assert call("billing").startswith("14\t")
        eventually(lambda: "billing" in str(web.row()["Gaps"]), "the unknown target is named")
        assert web.row()["DataPlane"] == orders.row()["DataPlane"] == f"grpc-{language}"
        machine.intention("web", "orders", "allow")
        eventually(lambda: call("orders") == "0\tok", "a call")
        orders.end_token()
        eventually(lambda: call("orders").startswith("14\t"), "a server without a token refuses")
    assert "billing" in machine.agent.said()
    assert "Traceback" not in web.proxy.said() + orders.proxy.said()


def test_python_server_survives_call_to_unknown_method(machine):
    web, orders = machine.add("web-1", "orders"), machine.add("orders-1")
    connected(orders, sys.executable, "-c", PYTHON_SERVER, f"127.0.0.1:{orders.public_port}")
    environment = os.environ | {"GRPC_XDS_BOOTSTRAP": str(connected(web) / "bootstrap.json")}
    said = subprocess.check_output([sys.executable, "-c", PYTHON_CLIENT], env=environment, timeout=120)
    assert said.split() == [b"OK", b"UNIMPLEMENTED", b"OK"]


def test_certificate_files_are_private_and_renewed(machine):
    web = machine.add("web")
    folder = connected(web)
    first, chain = web.proxy, folder / "certs" / "cert.pem"
    old = chain.read_bytes()
    assert folder.stat().st_mode & 0o777 == 0o700
    assert web.token not in (folder / "bootstrap.json").read_text()
    connected(web)
    assert web.proxy.wait(30) == 1 and "in use by another process" in web.proxy.said()
    machine.agent.stop()
    machine.agent.start()
    eventually(lambda: chain.read_bytes() != old, "a new leaf")
    key = load_pem_private_key(chain.with_name("key.pem").read_bytes(), None)
    assert x509.load_pem_x509_certificate(chain.read_bytes()).public_key() == key.public_key()
    first.signal(signal.SIGTERM)
    assert first.wait(30) == 0


def test_weft_connect_grpc_exits_with_application_exit_code(machine):
    web = machine.add("web")
    connected(web, "sh", "-c", 'test -f "$GRPC_XDS_BOOTSTRAP" && exit 7')
    assert web.proxy.wait(30) == 7
    assert web.proxy.said() == ""
