"""Real servers under `weft run` freeze, start slowly and die. tests/traffic asserts the times."""

import os
import signal
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from urllib.request import urlopen

import grpc
import pytest

from tests.e2e.supervised import behind, started
from tests.proving import image
from tests.support.forking import WEFT
from tests.support.processes import free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually
from weft.api_client.client import ApiClient
from weft_cli import program as cli
from weft_instance.supervisor.instance import Instance, Registration

GRPCIO = """
import grpc, sys
from concurrent.futures import ThreadPoolExecutor
from grpc_health.v1 import health, health_pb2_grpc
server = grpc.server(ThreadPoolExecutor(4))
health_pb2_grpc.add_HealthServicer_to_server(health.HealthServicer(), server)
server.add_insecure_port(sys.argv[1]), server.start(), server.wait_for_termination()
"""
ECHO = """
import socketserver, sys
class Echo(socketserver.StreamRequestHandler):
    def handle(self): self.wfile.writelines(self.rfile)
socketserver.ThreadingTCPServer(("127.0.0.1", int(sys.argv[1])), Echo).serve_forever()
"""
MIGRATION = """
import socket, sys, time
database = socket.create_connection(("127.0.0.1", int(sys.argv[2])))
for _ in range(300):
    database.sendall(b"\\0step\\n"), time.sleep(1)
    assert database.recv(99)
"""
# An unknown field of 8 KiB. A sidecar sends so long a health request to one instance, like any other call.
PADDED = b"\x7a\x80\x40" + bytes(8192)
SERVERS = {
    "grpc-go": lambda port: [image.go_programs()[0], "serve", f"127.0.0.1:{port}"],
    "grpcio": lambda port: [sys.executable, "-c", GRPCIO, f"127.0.0.1:{port}"],
    "http": lambda port: [sys.executable, "-m", "http.server", "-b", "127.0.0.1", str(port)],
}


@pytest.fixture
def dev():
    with running_dev() as dev:
        yield dev


@contextmanager
def running(dev, service, program, *flags):
    """Yields the supervisor's process and output, and the application's pid."""
    ours = ("--http-addr", dev.http, "--service", service, sidecar_port_flag(), *flags)
    with started([*WEFT, "run", *ours, "--", *behind('echo "pid $$ ."; exec "$@"', program)]) as (
        process,
        output,
    ):
        output.expect(" .\n")
        yield process, output, int(output.text.split("pid ")[1].split()[0])


@pytest.mark.long
@pytest.mark.parametrize("kind", SERVERS)
def test_calls_avoid_suspended_application_until_it_resumes(dev, kind):
    def works():
        time.sleep(0.05)
        try:
            if kind == "http":
                urlopen(f"http://127.0.0.1:{port}/LICENSE", timeout=1).close()
            else:
                channel.unary_unary("/grpc.health.v1.Health/Check")(PADDED, timeout=1)
        except OSError, grpc.RpcError:
            failed_at.append(time.monotonic())
            return False
        return True

    def instance(own):
        _, output, pid = stack.enter_context(running(dev, "api", SERVERS[kind](own), f"--port={own}"))
        output.expect("in service")
        stack.callback(os.kill, pid, signal.SIGCONT)
        return pid

    port, failed_at = free_port(), []
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        first = instance(free_port())
        stack.enter_context(running(dev, "web", ["sleep", "999"], f"--upstream=api={port}"))
        channel = stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{port}"))
        if kind != "http":
            next(watch := channel.unary_stream("/grpc.health.v1.Health/Watch")(PADDED))
            ending = threads.submit(list, watch)
            time.sleep(40)  # a server sends too_many_pings at the third PING
            assert not ending.done()
        second = instance(free_port())
        assert all(works() for _ in range(40))
        os.kill(first, signal.SIGSTOP)
        frozen = time.monotonic()
        eventually(lambda: failed_at if all(works() for _ in range(40)) else None, "calls avoid it")
        print(f"{kind}: the last call failed after {failed_at[-1] - frozen:.1f} s")
        if kind != "http":
            assert ending.exception(60).code() == grpc.StatusCode.UNAVAILABLE
            print(f"{kind}: the stream ended after {time.monotonic() - frozen:.1f} s")
            eventually(lambda: len(dev.ok("GET", "/v1/health/service/api?passing")) == 1, "it is critical")
        os.kill(first, signal.SIGCONT)
        os.kill(second, signal.SIGSTOP)
        eventually(works, "the first instance serves again", 90)


@pytest.mark.long
def test_slow_starting_app_keeps_upstream_connection_and_maintenance_mode(dev):
    db, own, upstream = (str(free_port()) for _ in range(3))
    flags = f"--port={own}", f"--upstream=db={upstream}", "--id=app"
    with (
        running(dev, "db", [sys.executable, "-c", ECHO, db], f"--port={db}"),
        running(dev, "app", [sys.executable, "-c", MIGRATION + ECHO, own, upstream], *flags) as (
            _,
            output,
            _,
        ),
    ):
        dev.ok("PUT", "/v1/agent/service/maintenance/app?enable=true")
        time.sleep(290)
        output.expect("in service")
        assert "_service_maintenance:app" in dev.ok("GET", "/v1/agent/checks")


@pytest.mark.parametrize("is_killed", [False, True])
def test_idle_connection_does_not_delay_shutdown(dev, is_killed):
    db, port = str(free_port()), free_port()
    with (
        running(dev, "db", [sys.executable, "-c", ECHO, db], f"--port={db}", "--drain-timeout=10m") as (
            process,
            _,
            pid,
        ),
        running(dev, "web", ["sleep", "999"], f"--upstream=db={port}"),
        socket.create_connection(("127.0.0.1", port), 60) as idle,
    ):
        idle.sendall(b"\0\0\0\n")
        assert idle.recv(9)
        os.kill(*((pid, signal.SIGKILL) if is_killed else (process.pid, signal.SIGTERM)))
        assert bool(process.wait(60)) == is_killed and idle.recv(9) == b""


def test_directly_dialed_instance_stops_without_drain(dev):
    dev.ok(
        "PUT",
        "/v1/config",
        {"Kind": "service-defaults", "Name": "db", "TransparentProxy": {"DialedDirectly": True}},
    )
    with running(dev, "db", ["sleep", "999"], f"--port={free_port()}") as (process, output, _):
        process.terminate()
        assert "takes no new requests" not in output.whole() and process.wait(60) == 0


def test_drain_survives_sidecar_restart_but_not_supervisor_restart(dev):
    first, second = (Registration(ApiClient(dev.http, ""), Instance("db", "db")) for _ in range(2))
    first.register()
    first.enter_maintenance()
    for registration, stays in (first, True), (second, False):
        registration.register()
        assert ("_service_maintenance:db" in dev.ok("GET", "/v1/agent/checks")) == stays


def test_a_drained_instance_stays_in_maintenance_while_its_supervisor_runs(dev, monkeypatch):
    monkeypatch.setattr("weft_cli.commands.drain._await_drained", lambda *_: 0)
    with running(dev, "job", ["sleep", "999"]):
        assert cli.run(["drain", "job", "--http-addr", dev.http]) == 0
        assert "_service_maintenance:job" in dev.ok("GET", "/v1/agent/checks")
