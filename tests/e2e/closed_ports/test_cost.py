"""What the rule for its user adds to a new connection through an upstream."""

import os
import socket
import statistics
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from bench import procfs
from tests.support.forking import STARTED
from tests.support.processes import Child, free_port, sidecar_port_flag
from tests.support.real_processes.dev import running_dev
from tests.support.real_processes.released import released_weft
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.long,
    pytest.mark.peer("nft"),
    pytest.mark.skipif(os.geteuid() != 0, reason="needs root"),
]
APPLICATION = Path(__file__).parents[1] / "shared_proxy/fast_application.py"
ROUNDS = 40  # short ones in turn, so that a busy machine slows all alike
CONNECTIONS = 200
NOISE = 0.05


def call(port):
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nhost: api\r\n\r\n")
        return connection.recv(4096).startswith(b"HTTP/1.1 200")


def cpu_ns(pid):
    threads = (path for it in (pid, *procfs.children(pid)) for path in Path(f"/proc/{it}/task").iterdir())
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads)


def cost_us(pid, port):
    before = cpu_ns(pid)
    assert all(call(port) for _ in range(CONNECTIONS))
    return (cpu_ns(pid) - before) / CONNECTIONS / 1000


def test_connection_costs_what_it_did_in_the_last_release_also_with_upstream_users(tmp_path):
    def start(name, weft, *flags):
        command = [*weft, "sidecar", "--http-addr", dev.http, "--service", name, sidecar_port_flag(), *flags]
        plain = os.environ | {"WEFT_PLAIN": "1"}  # the released source is not compiled
        return stack.enter_context(Child(command, tmp_path / f"{name}.log", graceful=False, env=plain))

    with running_dev() as dev, ExitStack() as stack:
        application = Child([sys.executable, APPLICATION], stdout=subprocess.PIPE, graceful=False)
        start("api", STARTED, f"--port={int(stack.enter_context(application).stdout.readline())}")
        callers = {}
        for name, weft, flags in (
            ("released", released_weft(tmp_path), []),
            ("unchecked", STARTED, []),
            ("checked", STARTED, [f"--upstream-user={os.geteuid()}"]),
        ):
            port = free_port()
            callers[name] = start(name, weft, f"--upstream=api={port}", *flags).pid, port
            eventually(lambda port=port: call(port), f"{name} is served", despite=OSError)
        rounds = [{name: cost_us(*caller) for name, caller in callers.items()} for _ in range(ROUNDS)]
    ratios = {name: statistics.median(it[name] / it["released"] for it in rounds) for name in callers}
    print(
        {
            name: f"{statistics.median(it[name] for it in rounds):.0f} µs, {ratios[name]:.3f}"
            for name in callers
        }
    )
    assert ratios["unchecked"] <= 1 + NOISE
    assert ratios["checked"] <= 1 + NOISE
