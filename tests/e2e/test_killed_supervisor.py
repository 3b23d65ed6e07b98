"""`weft sidecar --service` is one process, and returns from `kill -9` without its registry."""

import contextlib
import os
import socket
import socketserver
import threading

from tests.support.forking import WEFT
from tests.support.processes import Child, children, free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.waiting import eventually


def test_sidecar_restarts_after_supervisor_kill_while_registry_is_down(tmp_path):
    ready, state, port = tmp_path / "ready", tmp_path / "state", free_port()

    def start(registry):
        ready.unlink(missing_ok=True)
        flags = f"--service=web --upstream=orders={port} --state-dir={state} --ready-file={ready} {ports}"
        command = [*WEFT, "sidecar", "--drain-timeout=1", f"--http-addr={registry}", *flags.split()]
        process = stack.enter_context(Child(command, env={**os.environ, "TMPDIR": str(tmp_path)}))
        eventually(ready.exists, "the sidecar serves")
        return process

    ports = f"--admin-address=127.0.0.1:{free_port()} {sidecar_port_flag()}"
    with contextlib.ExitStack() as stack:
        with running_dev() as dev:
            first = start(dev.http)
            eventually((state / "config").exists, "the configuration is on disk")
        assert not children(first.pid)
        first.kill()
        # It hangs up at once. On a closed port of loopback, commands wait for a registry that starts.
        dead = stack.enter_context(socketserver.TCPServer(("127.0.0.1", 0), socketserver.BaseRequestHandler))
        threading.Thread(target=dead.serve_forever, args=(0.05,)).start()
        stack.callback(dead.shutdown)
        start(f"127.0.0.1:{dead.server_address[1]}")
        socket.create_connection(("127.0.0.1", port)).close()
