"""A permissive service under `weft run`, from its first plaintext call back to strict."""

import json
import socket
from contextlib import ExitStack, suppress
from urllib.request import urlopen

import pytest

from tests.e2e.supervised import server, started
from tests.guards.draws import MAY_OPEN, PERMISSIVE
from tests.support.data_plane.ingress import definition
from tests.support.forking import WEFT
from tests.support.processes import Child, free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually
from weft.kernel.files import write_private
from weft.protocol.readiness import PLAINTEXT_PORTS
from weft_cli import program

ADDRESS = "127.0.0.2"
STRICT = {"Kind": "service-defaults", "Name": "db", "Protocol": "tcp"}
CALLER = "(plaintext 127.0.0.9)"


def greeting(port):
    with socket.create_connection((ADDRESS, port), 60, ("127.0.0.9", 0)) as connection:
        return connection.recv(100)


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.long)])
def test_plaintext_caller_is_served_shown_and_cut_off(tmp_path, capsys, workers):
    port = free_port()
    (strict := tmp_path / "db.json").write_text(json.dumps(STRICT))
    with running_dev("--default-intention=deny") as dev:

        def weft(*words):
            code = program.run([*words, f"--http-addr={dev.http}"])
            return code, "".join(capsys.readouterr())

        def callers():
            assert greeting(port) == b"hello\n"
            return [it["Source"] for it in dev.ok("GET", "/v1/mesh/graph")["Edges"]]

        for entry in MAY_OPEN, STRICT | PERMISSIVE:
            dev.ok("PUT", "/v1/config", entry)
        flags = f"--http-addr={dev.http}", "--service=db", f"--address={ADDRESS}", f"--port={port}"
        more = f"--workers={workers}", "--drain-timeout=0", sidecar_port_flag()
        with started([*WEFT, "run", *flags, *more, "--", *server("127.0.0.1", port)]) as (_, output):
            output.expect("in service")
            assert eventually(callers, "the graph shows the caller", despite=ConnectionRefusedError) == [
                CALLER
            ]
            assert "db is open" in weft("doctor")[1]
            assert "db is open" in weft("intention", "check", "web", "db")[1]
            cut = f"cuts off plaintext callers of the last hour: {CALLER} → db"
            eventually(lambda: cut in weft("plan", str(strict))[1], "the plan names the caller")
            assert "would be denied" in weft("plan", str(strict))[1]
            remembered = f"plaintext callers of the last 32 days: {CALLER} → db"
            eventually(lambda: remembered in weft("doctor")[1], "doctor names the caller")
            code, said = weft("config", "write", str(strict))
            assert code == 0 and remembered in said
            eventually(lambda: is_refused(port), "the port is closed")


def is_refused(port):
    with suppress(ConnectionResetError):
        try:
            greeting(port)
        except ConnectionRefusedError:
            return True
    return False


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=pytest.mark.long)])
def test_hot_restart_refuses_no_plaintext_call_and_strict_reaches_the_old_process(tmp_path, workers):
    port = free_port()
    with running_dev() as dev, ExitStack() as stack:
        application = stack.enter_context(socket.create_server(("127.0.0.1", port), backlog=4096))
        application.settimeout(60)

        def connect():
            caller = stack.enter_context(socket.create_connection((ADDRESS, port), 60))
            return caller, stack.enter_context(application.accept()[0])

        def sidecar(name, *more):
            flags = f"--credential={credential}", f"--state-dir={tmp_path / 'state'}", f"--workers={workers}"
            child = Child(
                [*WEFT, "sidecar", *flags, "--drain-timeout=10m", *more], tmp_path / name, graceful=False
            )
            return stack.enter_context(child)

        def call_until_replaced():
            for end in connect():
                end.close()
            return "hot restart complete" in (tmp_path / "old").read_text()

        for entry in MAY_OPEN, STRICT | PERMISSIVE:
            dev.ok("PUT", "/v1/config", entry)
        credential = tmp_path / "credential"
        write_private(
            credential, json.dumps(dev.register(definition("db", port) | {"Address": ADDRESS})).encode()
        )
        sidecar("old", f"--ready-file={tmp_path / 'ready'}")
        eventually((tmp_path / "ready").exists, "the sidecar accepts a successor")
        admin = json.loads((tmp_path / "ready").read_text())["admin"]
        eventually(
            lambda: json.load(urlopen(f"http://{admin}/ready", timeout=10))[PLAINTEXT_PORTS][0]["open"],
            "it is open",
            despite=(KeyError, OSError),
        )
        caller, served = connect()
        sidecar("new", "--takeover")
        eventually(call_until_replaced, "the new process serves")
        call_until_replaced()
        served.sendall(b"a")
        assert caller.recv(1) == b"a"
        dev.ok("PUT", "/v1/config", STRICT)
        with suppress(ConnectionResetError):
            assert caller.recv(1) == b""
