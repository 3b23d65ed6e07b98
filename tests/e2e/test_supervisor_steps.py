"""`weft unit` against real supervisors, without systemd: a drain for the application, and a hot restart."""

import os
import signal
import socket
import sys
from contextlib import ExitStack, contextmanager, suppress

import pytest

from tests.e2e.supervised import started
from tests.support.forking import STARTED
from tests.support.processes import free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually
from weft_cli.program import run
from weft_instance.supervisor.local_lock import holder_pid

ECHO = """
import socketserver, sys
class Echo(socketserver.StreamRequestHandler):
    def handle(self): self.wfile.writelines(self.rfile)
socketserver.ThreadingTCPServer(("127.0.0.1", int(sys.argv[1])), Echo).serve_forever()
"""


class Service:
    def __init__(self, dev, folder, name):
        self.state, self._lock = folder / name, f"http://{dev.http} {name}"

    @property
    def pid(self):
        return holder_pid(self._lock)

    def step(self, name, *more):
        return run(["unit", name, str(self.state), *more])


@contextmanager
def supervised(dev, folder, name, *flags, gateway=""):
    service = Service(dev, folder, name)
    ours = ("--service", name, "--id", name, "--http-addr", dev.http, f"--state-dir={service.state}")
    role = ("gateway", gateway) if gateway else ("sidecar", sidecar_port_flag())
    command = [*STARTED, *role, *ours, "--drain-timeout=3s", *flags]
    with started(command) as (service.first, service.output):
        service.output.expect("in service")
        try:
            yield service
        finally:
            if (pid := service.pid) not in (0, service.first.pid):
                os.kill(pid, signal.SIGTERM)
                eventually(lambda: not service.pid, "the successor exits")


@pytest.fixture
def mesh(tmp_path):
    """`web` calls `db`, which echoes lines."""
    own, port = free_port(), free_port()
    with ExitStack() as stack:
        dev = stack.enter_context(running_dev())
        dev.intention("web", "db", "allow")
        dev.ok("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"})
        stack.enter_context(started([sys.executable, "-ISc", ECHO, str(own)]))
        db = stack.enter_context(supervised(dev, tmp_path, "db", f"--port={own}"))
        web = stack.enter_context(supervised(dev, tmp_path, "web", f"--upstream=db={port}"))
        assert web.step("await-upstreams") == 0
        yield dev, web, db, lambda: stack.enter_context(socket.create_connection(("127.0.0.1", port), 30))


def echoes(connection):
    with suppress(ConnectionError):
        connection.sendall(b"\0ping\n")
        return connection.recv(99) == b"\0ping\n"
    return False


def in_maintenance(dev):
    return {
        it["ServiceID"] for it in dev.ok("GET", "/v1/agent/checks").values() if it["Type"] == "maintenance"
    }


def test_connection_outlives_hot_restart_of_both_ends(mesh, monkeypatch):
    dev, web, db, connect = mesh
    monkeypatch.setenv("WEFT_LINGER", "1h")
    kept = connect()
    assert echoes(kept)
    assert web.step("reload") == db.step("reload") == 0
    assert web.pid not in (0, web.first.pid) and db.pid not in (0, db.first.pid)
    db.output.expect('"grace_s":3600')
    assert echoes(connect()) and echoes(kept)
    kept.close()
    assert web.first.wait(60) == db.first.wait(60) == 0
    assert echoes(connect()) and dev.passing("db")


@pytest.mark.parametrize("workers", ["", pytest.param("2", marks=pytest.mark.long)])
def test_connection_waits_while_the_sidecar_restarts(mesh, monkeypatch, workers):
    dev, web, _, connect = mesh
    if workers:
        monkeypatch.setenv("WEFT_WORKERS", workers)
        assert web.step("reload") == 0 and web.first.wait(60) == 0
    with connect() as before:
        assert echoes(before)
    dev.ok("PUT", "/v1/agent/service/deregister/web")
    web.output.expect("sidecar exited")
    connect()  # not refused
    # An overloaded machine may take longer for the restart than the supervisor holds a connection.
    eventually(lambda: echoes_anew(connect), "the new sidecar serves")


def echoes_anew(connect):
    with suppress(ConnectionError), connect() as connection:
        return echoes(connection)
    return False


@pytest.mark.long
def test_only_two_old_processes_linger(mesh, monkeypatch):
    _, web, _, connect = mesh
    monkeypatch.setenv("WEFT_LINGER", "1h")
    kept = []
    for _ in range(3):
        kept.append(connect())
        assert all(map(echoes, kept))
        assert web.step("reload") == 0
    assert web.first.wait(60) == 0
    assert [echoes(it) for it in kept] == [False, True, True]


@pytest.mark.long
@pytest.mark.parametrize("name", ["WEFT_LINGER", "WEFT_REGISTRY"], ids=["supervisor", "sidecar"])
def test_old_processes_serve_on_if_successor_fails(mesh, monkeypatch, capsys, name):
    dev, _, db, connect = mesh
    kept = connect()
    assert echoes(kept)
    with monkeypatch.context() as patch:
        patch.setenv(name, "nonsense")
        assert db.step("reload") == 1
    assert "the hot restart failed" in capsys.readouterr().err
    assert db.pid == db.first.pid
    assert echoes(kept) and echoes(connect()) and dev.passing("db")
    assert db.step("reload") == 0


@pytest.mark.long
def test_drain_lasts_through_hot_restart_and_spares_operators_maintenance(mesh):
    dev, _, db, connect = mesh
    failover = {"*": {"Service": "spare"}}  # or else the last instance would serve on
    dev.ok("PUT", "/v1/config", {"Kind": "service-resolver", "Name": "db", "Failover": failover})
    passing = {"Checks": [{"TTL": "1h", "Status": "passing"}]}
    dev.register({"Name": "spare", "Port": 1, "Connect": {"SidecarService": passing}})
    assert db.step("drain") == 0 and not in_maintenance(dev)
    assert db.step("drain", "db.service") == db.step("reload") == 0
    assert in_maintenance(dev) == {"db", "db-sidecar-proxy"}
    assert db.step("admit") == 0 and not in_maintenance(dev)
    eventually(lambda: echoes(connect()), "calls return")
    dev.ok("PUT", "/v1/agent/service/maintenance/db?enable=true")
    assert db.step("drain", "db.service") == db.step("admit") == 0
    assert in_maintenance(dev) == {"db"}


@pytest.mark.long
@pytest.mark.parametrize("workers", ["1", "2"])
def test_old_process_obeys_a_denial(mesh, monkeypatch, workers):
    dev, _, db, connect = mesh
    monkeypatch.setenv("WEFT_LINGER", "1h")
    monkeypatch.setenv("WEFT_WORKERS", workers)
    assert db.step("reload") == 0
    kept = connect()
    assert echoes(kept)
    assert db.step("reload") == 0
    assert echoes(kept)
    dev.intention("web", "db", "deny")
    eventually(lambda: not echoes(kept), "the connection ends")


@pytest.mark.long
def test_old_process_ends_with_its_credential(mesh, monkeypatch):
    dev, web, _, connect = mesh
    monkeypatch.setenv("WEFT_LINGER", "1h")
    assert echoes(connect())
    assert web.step("reload") == 0
    dev.ok("PUT", "/v1/agent/service/deregister/web")
    web.output.expect("the old process failed")
    assert web.first.wait(60) == 0


@pytest.mark.long
def test_hot_restart_needs_no_registry(mesh):
    dev, web, db, connect = mesh
    assert echoes(connect())
    dev.process.stop(60)
    assert web.step("reload") == db.step("reload") == 0
    assert echoes(connect())


@pytest.mark.long
def test_ingress_gateway_has_hot_restart_and_mesh_gateway_has_none(mesh, tmp_path, monkeypatch):
    dev, port = mesh[0], free_port()
    monkeypatch.setenv("WEFT_LINGER", "1h")
    listener = {"Port": port, "Protocol": "tcp", "Services": [{"Name": "db"}]}
    dev.ok("PUT", "/v1/config", {"Kind": "ingress-gateway", "Name": "edge", "Listeners": [listener]})
    dev.intention("edge", "db", "allow")
    with (
        supervised(dev, tmp_path, "edge", gateway="ingress") as edge,
        socket.create_connection(("127.0.0.1", port), 30) as kept,
    ):
        assert echoes(kept)
        assert edge.step("reload") == 0
        with socket.create_connection(("127.0.0.1", port), 30) as new:
            assert echoes(kept) and echoes(new) and dev.passing("edge")
    ports = (f"--port={free_port()}", f"--wan-bind=127.0.0.1:{free_port()}")
    with supervised(dev, tmp_path, "border", *ports, gateway="mesh") as border:
        assert border.step("reload") == 2
