"""Isolated machines with a disk and a firewall that can fail, and Weft's processes on them."""

import contextlib
import http.client
import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from tests.faults import shim
from tests.support.machines import isolated
from tests.support.processes import Child, children, command_line

BRIDGE, BRIDGE_NAME = isolated.OWN_ADDRESS, "bridge.test"
WEFT = (sys.executable, "-m", "weft")
_FILLER = b"\0"
_PREPARE = f"""
mount -t tmpfs -o size=8g run /run
printf '127.0.0.1 localhost\\n{BRIDGE} {BRIDGE_NAME}\\n' > /run/hosts
mount --bind /run/hosts /etc/hosts
"""


def isolate() -> None:
    """Starts this program again as the first process of new namespaces, and prepares them."""
    isolated.isolate()
    subprocess.run(["sh", "-ec", _PREPARE], check=True)
    shim.build()


class Machine(isolated.Machine):
    def __init__(self, name: str, number: int) -> None:
        super().__init__(name, number)
        self.disk = shim.DISKS / name
        (self.disk / "tmp").mkdir(parents=True)

    def shell(self, script: str) -> str:
        return self.run("sh", "-ec", script)

    def request(
        self, port: int, path: str, headers: dict[str, str], body: Any = None, *, timeout_s: float
    ) -> tuple[int, bytes]:
        """Sends a GET, or a PUT of the body, to the machine's loopback. The status is 0 without an answer."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.sock = self.call(socket.socket)
            connection.sock.settimeout(timeout_s)
            try:
                connection.sock.connect(("127.0.0.1", port))
                method, data = ("GET", None) if body is None else ("PUT", json.dumps(body).encode())
                connection.request(method, path, data, headers)
                with connection.getresponse() as response:
                    return response.status, response.read()
            except (OSError, http.client.HTTPException) as error:
                return 0, repr(error).encode()

    @contextlib.contextmanager
    def filtered(self, hook: str, match: str, verdict: str) -> Iterator[Callable[[], int]]:
        """Meanwhile nftables applies the verdict. Yields a function that counts the packets that matched."""
        chain = f"chain it {{ type filter hook {hook} priority 0; {match} counter {verdict}; }}"
        self.shell(f"nft 'table ip fault {{ {chain}; }}'")
        try:
            yield lambda: int(self.shell("nft list table ip fault").split("counter packets ")[1].split()[0])
        finally:
            self.shell("nft delete table ip fault")


class Process:
    """A command that runs with the shim. Its output goes through a pipe into `log`, as under Docker."""

    def __init__(self, machine: Machine, log: Path, *command: str) -> None:
        self.machine, self.log, self._command = machine, log, command
        self._is_read = threading.Event()
        self._is_read.set()
        self.start()

    def start(self) -> None:
        self._pipe, output = os.pipe()
        settings = {"LD_PRELOAD": str(shim.LIBRARY), "TMPDIR": str(self.machine.disk / "tmp")}
        self._process = Child(
            self.machine.inside(*self._command),
            env=os.environ | settings,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
        os.close(output)
        self.pid = self._process.pid
        threading.Thread(target=self._copy_log, args=(self._pipe,), daemon=True).start()

    @property
    def is_running(self) -> bool:
        return self._process.exit_code is None

    def sidecar_pid(self) -> int:
        """The proxy of this runner."""
        (pid,) = (it for it in children(self.pid) if "sidecar" in command_line(it))
        return pid

    def kill(self) -> None:
        self._process.kill_family()

    @contextlib.contextmanager
    def log_stuck(self) -> Iterator[None]:
        """Meanwhile the pipe is full, and nobody reads it."""
        self._is_read.clear()
        filler = os.open(f"/proc/self/fd/{self._pipe}", os.O_WRONLY | os.O_NONBLOCK)
        try:
            os.write(filler, _FILLER)  # ends the read that is under way
            time.sleep(0.2)
            for size in (4096, 1):
                with contextlib.suppress(BlockingIOError):
                    while True:
                        os.write(filler, _FILLER * size)
            yield
        finally:
            os.close(filler)
            self._is_read.set()

    def _copy_log(self, pipe: int) -> None:
        with open(pipe, "rb", buffering=0) as source, self.log.open("ab", buffering=0) as log:
            while self._is_read.wait() and (data := source.read(65536)):
                log.write(data.replace(_FILLER, b""))
