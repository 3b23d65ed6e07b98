"""Machines as network namespaces on one bridge, and Weft's processes on them.

The whole run has namespaces of its own. So it needs no root, reaches no other host, and leaves no process.
"""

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
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from tests.faults import shim
from tests.support.processes import Child, children, command_line

ISOLATED = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "--kill-child")
PATH = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
BRIDGE, BRIDGE_NAME = "10.9.0.254", "bridge.test"
WEFT = (sys.executable, "-m", "weft")
_IS_ISOLATED = "FAULTS_ARE_ISOLATED"
_OTHER_CLUSTER = ("CONSUL_", "WEFT_HTTP_", "WEFT_CLUSTER", "WEFT_CACERT")
_FILLER = b"\0"
_PREPARE = f"""
mount -t tmpfs -o size=8g run /run
printf '127.0.0.1 localhost\\n{BRIDGE} {BRIDGE_NAME}\\n' > /run/hosts
mount --bind /run/hosts /etc/hosts
ip link set lo up
ip link add lan address 02:00:00:00:00:fe up type bridge
ip addr add {BRIDGE}/24 dev lan
"""


def isolate() -> None:
    """Starts this program again as the first process of new namespaces, and prepares them."""
    if not os.environ.pop(_IS_ISOLATED, ""):
        kept = {name: it for name, it in os.environ.items() if not name.startswith(_OTHER_CLUSTER)}
        command = [*ISOLATED, sys.executable, *sys.orig_argv[1:]]
        os.execvpe(command[0], command, kept | {"PATH": PATH, _IS_ISOLATED: "1"})
    assert os.getpid() == 1, f"{_IS_ISOLATED} is set outside of the namespaces"
    subprocess.run(["sh", "-ec", _PREPARE], check=True)
    shim.build()


class Machine:
    def __init__(self, name: str, number: int) -> None:
        self.name, self.address = name, f"10.9.0.{number}"
        self.disk = shim.DISKS / name
        (self.disk / "tmp").mkdir(parents=True)
        self._network, self._host_name = _in_thread(lambda: _new_namespaces(name))
        self.run(
            f"ip link add eth0 address 02:00:00:00:00:{number:02x} type veth peer name {name} netns 1\n"
            f"ip addr add {self.address}/24 dev eth0; ip link set eth0 up; ip link set lo up"
        )
        subprocess.run(["ip", "link", "set", "dev", name, "master", "lan", "up"], check=True)

    def close(self) -> None:
        subprocess.run(["ip", "link", "delete", "dev", self.name], check=True)
        os.close(self._network)
        os.close(self._host_name)

    def inside(self, *command: str) -> list[str]:
        return [
            "nsenter",
            f"--net=/proc/1/fd/{self._network}",
            f"--uts=/proc/1/fd/{self._host_name}",
            *command,
        ]

    def run(self, script: str) -> str:
        return subprocess.check_output(self.inside("sh", "-ec", script), text=True)

    def request(
        self, port: int, path: str, headers: dict[str, str], body: Any = None, *, timeout_s: float
    ) -> tuple[int, bytes]:
        """Sends a GET, or a PUT of the body, to the machine's loopback. The status is 0 without an answer."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
            connection.sock = _in_thread(self._new_socket)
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
        self.run(f"nft 'table ip fault {{ {chain}; }}'")
        try:
            yield lambda: int(self.run("nft list table ip fault").split("counter packets ")[1].split()[0])
        finally:
            self.run("nft delete table ip fault")

    def _new_socket(self) -> socket.socket:
        os.setns(self._network, os.CLONE_NEWNET)
        return socket.socket()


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


def _in_thread(function: Callable[[], Any]) -> Any:
    """For a function that changes the namespace of its thread."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function).result()


def _new_namespaces(host_name: str) -> list[int]:
    os.unshare(os.CLONE_NEWNET | os.CLONE_NEWUTS)
    socket.sethostname(host_name)
    return [os.open(f"/proc/thread-self/ns/{it}", os.O_RDONLY) for it in ("net", "uts")]
