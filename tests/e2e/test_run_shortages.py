"""`weft run` keeps its application and its calls when descriptors, a disk or the sidecar fail it."""

import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.holding_app import app, get  # noqa: F401 - a fixture
from tests.e2e.supervised import started
from tests.e2e.test_supervisor_steps import supervised
from tests.support.processes import children, free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually

FEW_FILES = 64
APPLICATION = ("sh", "-c", 'echo "may open $(ulimit -Sn) files"; exec sleep 600')
OWN_MOUNTS = ("unshare", "--map-root-user", "--mount")


@pytest.fixture
def mesh(app, tmp_path):  # noqa: F811
    """Yields a function that starts `web` behind a shell script, and the port at which that calls `db`."""
    port = free_port()
    with ExitStack() as stack:
        dev = stack.enter_context(running_dev())
        stack.enter_context(supervised(dev, tmp_path, "db", f"--port={app.server_port}"))

        def run(*flags, script=":", before=()):
            weft = (sys.executable, "-m", "weft", "run", "--service=web", f"--http-addr={dev.http}")
            words = (
                *weft,
                "--log-level=info",
                sidecar_port_flag(),
                f"--upstream=db={port}",
                *flags,
                "--",
                *APPLICATION,
            )
            web, output = stack.enter_context(
                started([*before, "sh", "-c", f'{script}; exec "$@"', "sh", *words])
            )
            output.expect("may open")
            eventually(lambda: get(port)[0] == 200, "calls work")
            return web, output

        run.dev = dev
        yield run, port


def sidecar_of(web):
    return next(pid for pid in children(web.pid) if b"\0sidecar" in Path(f"/proc/{pid}/cmdline").read_bytes())


def test_supervisor_holds_more_sockets_than_its_application_may_open(mesh, tmp_path):
    run, _ = mesh
    ports = [free_port() for _ in range(FEW_FILES)]
    names = (f"--upstream=db/db:p{number}={number}" for number in ports)
    web, output = run(*names, script=f"ulimit -Sn {FEW_FILES}")
    output.expect("in service")
    assert f"may open {FEW_FILES} files" in output.text
    eventually(lambda: len(os.listdir(f"/proc/{web.pid}/fd")) > FEW_FILES + 1, "it holds all sockets")  # noqa: PTH208


def test_request_that_waited_for_a_sidecar_runs_only_if_its_client_still_reads(mesh, app):  # noqa: F811
    run, port = mesh
    web, _ = run()

    def send(path):
        client = socket.create_connection(("127.0.0.1", port), 60)
        client.sendall(b"GET %b HTTP/1.1\r\nhost: db\r\n\r\n" % path)
        return client

    os.kill(sidecar := sidecar_of(web), signal.SIGSTOP)
    try:
        eventually(lambda: "T (stopped)" in Path(f"/proc/{sidecar}/status").read_text(), "it is frozen")
        for _ in range(20):
            send(b"/gone").close()
        patient = send(b"/half-closed")
        patient.shutdown(socket.SHUT_WR)
    finally:
        os.kill(sidecar, signal.SIGCONT)
    with patient:
        assert patient.recv(12) == b"HTTP/1.1 200"
    assert get(port)[0] == 200 and "/gone" not in app.paths


@pytest.mark.parametrize(
    "number",
    [signal.SIGKILL, *(pytest.param(it, marks=pytest.mark.long) for it in (signal.SIGTERM, signal.SIGSTOP))],
)
def test_runner_replaces_its_proxy_and_holds_the_connections_meanwhile(mesh, number):
    run, port = mesh
    web, output = run()
    others = set(children(web.pid)) - {first := sidecar_of(web)}
    os.kill(first, number)
    output.expect("sidecar exited")
    socket.create_connection(("127.0.0.1", port)).close()  # not refused
    eventually(lambda: get(port)[0] == 200, "a new proxy serves")
    assert set(children(web.pid)) - {sidecar_of(web)} == others and sidecar_of(web) != first
    assert ("sidecar is frozen" in output.text) == (number == signal.SIGSTOP)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGSTOP])
def test_instance_leaves_although_its_proxy_is_struck_in_the_stop(mesh, number):
    run, _ = mesh
    web, output = run()
    os.kill(sidecar_of(web), number)
    web.terminate()
    if number == signal.SIGSTOP:
        os.kill(web.pid, signal.SIGINT)  # a second signal, which shortens the runner's patience
    web.wait(60)
    assert not run.dev.ok("GET", "/v1/catalog/service/web")
    assert number != signal.SIGSTOP or re.search(r'"silent_s":[234],', output.whole())


def test_first_proxy_is_replaced_if_it_is_told_to_end():
    with running_dev() as dev:
        flags = ("--service=web", f"--http-addr={dev.http}", f"--upstream=absent={free_port()}")
        command = [sys.executable, "-m", "weft", "run", *flags, sidecar_port_flag(), "--", *APPLICATION]
        with started(command) as (web, output):
            eventually(lambda: dev.ok("GET", "/v1/catalog/service/web"), "it waits for its upstream")
            os.kill(sidecar_of(web), signal.SIGTERM)
            output.expect("sidecar exited; restarting it")
            assert web.exit_code is None


def test_sidecar_returns_and_the_application_lives_although_their_disk_is_read_only(mesh, tmp_path):
    if subprocess.run([*OWN_MOUNTS, "true"], check=False).returncode:
        pytest.skip("this user may not make a mount namespace")
    run, port = mesh
    (disk := tmp_path / "disk").mkdir()
    script = f"mount -t tmpfs none {disk} || exit; export TMPDIR={disk}"
    web, output = run(f"--state-dir={disk}/state", script=script, before=OWN_MOUNTS)
    output.expect("in service")
    inside = ("nsenter", f"--target={web.pid}", "--user", "--mount", "--preserve-credentials")
    remount = [*inside, "mount", "-o", "remount,ro", str(disk)]
    eventually(lambda: not subprocess.run(remount, check=False).returncode, "no file is open for writing")
    os.kill(sidecar_of(web), signal.SIGKILL)
    output.expect("hot restarts are unavailable")
    eventually(lambda: get(port)[0] == 200, "a new sidecar serves")
    web.terminate()
    assert web.wait(60) == -signal.SIGTERM  # as for any interrupted job
    assert "Traceback" not in output.whole() and output.text.count("sidecar exited") == 1
