"""A server whose log cannot be written at its first start."""

import subprocess
import sys

import pytest

from tests.support.processes import free_port

# The wait for the join files outlasts the test, so only the log's failure can end the server.
WITH_FAILING_WRITES = """
import errno, sys
from registry.processes import server_secrets
from registry.replica import disk_writer, store
from weft_cli.program import run

class FailingWriter(disk_writer.PythonWriter):
    def write(self, handle, data, offset, done):
        self._loop.call_soon(done, -errno.EIO)

store.disk_writer = FailingWriter
server_secrets.FOUNDING_S = 3600
sys.exit(run(sys.argv[1:]))
"""
PORTS = {
    "server --init --bind 127.0.0.1": ("http", "https", "grpc", "dns", "server", "agent", "xds"),
    "dev": ("http", "grpc", "dns", "xds"),
}


@pytest.mark.parametrize("command", PORTS)
def test_server_exits_at_once_and_names_the_cause(tmp_path, command):
    ports = [f"--{name}-port={free_port()}" for name in PORTS[command]]
    words = [*command.split(), f"--data-dir={tmp_path}/data", *ports]
    done = subprocess.run(
        [sys.executable, "-c", WITH_FAILING_WRITES, *words], capture_output=True, text=True, timeout=40
    )
    assert done.returncode == 1, done.stderr
    assert done.stderr.splitlines()[-1].startswith("weft: ")
    assert "Input/output error" in done.stderr.splitlines()[-1]
