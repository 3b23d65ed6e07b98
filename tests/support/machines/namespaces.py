"""Makes, enters and connects network namespaces. All machines of the tests are built from these."""

import os
import socket
import subprocess
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.support.processes import Child, children

BRIDGE = "lan"
READY = "echo booted"


class Namespaces:
    """Those of one process. `kinds` are the flags of nsenter for the ones that a command enters."""

    def __init__(self, pid: int, kinds: Sequence[str] = ("--net",)) -> None:
        self.pid = pid
        self._kinds = kinds

    def inside(self, *command: str) -> list[str]:
        return ["nsenter", "--target", str(self.pid), *self._kinds, *command]

    def run(self, *command: str) -> str:
        """The output of a command that must succeed."""
        return subprocess.check_output(self.inside(*command), text=True)

    def call[T](self, function: Callable[[], T], kind: str = "net") -> T:
        """Calls the function in one of the namespaces, which `kind` names as /proc does."""

        def enter_and_call() -> T:
            with Path(f"/proc/{self.pid}/ns/{kind}").open("rb") as namespace:
                os.unshare(os.CLONE_FS)
                os.setns(namespace)
            return function()

        with ThreadPoolExecutor(1) as thread:  # only this thread changes its namespace
            return thread.submit(enter_and_call).result()

    def connect(self, port: int, timeout_s: float) -> socket.socket:
        """A connection to the loopback in there."""
        return self.call(lambda: socket.create_connection(("127.0.0.1", port), timeout_s))

    def plug(self, port: str, pid: int, device: str = "eth0") -> None:
        """Gives the network of process `pid` a device, with a cable to the bridge in here."""
        self.run("ip", "link", "add", port, "type", "veth", "peer", "name", device, "netns", str(pid))
        self.run("ip", "link", "set", "dev", port, "master", BRIDGE, "up")

    def bring_up(self, address: str, number: int) -> None:
        """Configures eth0. A machine's number fixes its hardware address, which neighbours have cached."""
        self.run("ip", "addr", "add", f"{address}/24", "dev", "eth0")
        self.run("ip", "link", "set", "eth0", "address", hardware_address(number), "up")


class NewNamespaces(Namespaces):
    """They last until `close`. Their first process is a shell script, which runs READY and never ends."""

    def __init__(self, kinds: Sequence[str], script: str, *arguments: str) -> None:
        command = ["unshare", *kinds, "--fork", "--kill-child", "sh", "-ec", script, "boot", *arguments]
        self._holder = Child(command, stdout=subprocess.PIPE, stdin=subprocess.DEVNULL)
        assert self._holder.stdout.readline() == b"booted\n", "unshare cannot make namespaces here"
        (first,) = children(self._holder.pid)
        super().__init__(first, kinds)

    def close(self) -> None:
        self._holder.kill()  # its child goes with it, and the namespaces with that
        self._holder.close()


def hardware_address(number: int) -> str:
    return f"02:00:00:00:00:{number:02x}"
