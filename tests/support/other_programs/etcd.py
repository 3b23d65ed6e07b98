"""etcd processes for tests: one or several members, killed and started again at will."""

import asyncio
import shutil
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from registry.replica.etcd.engine import EtcdLog
from tests.support.plugins import external_programs
from tests.support.plugins.own_network import outside
from tests.support.processes import Child, Processes, free_port, wait_for_port

ELECTION = ("--heartbeat-interval", "50", "--election-timeout", "500")  # milliseconds; a machine under load
ADDRESS = "127.0.0.1:8300"  # of the server whose log it is
OUTAGE_S = 20.0
BUILD = Path(__file__).parents[2] / "interop" / "build-etcd"
BUILD_S = 1200

Opener = Callable[..., Awaitable[EtcdLog]]
_program = ""  # of new members; "" for Debian's


def build_current() -> str:
    """The path of a current etcd. Raises OSError or SubprocessError where Go cannot build it."""
    with outside():
        built = subprocess.run([BUILD], stdout=subprocess.PIPE, text=True, check=True, timeout=BUILD_S)
    return built.stdout.strip()


@contextmanager
def started_as(program: str) -> Iterator[None]:
    """Members that start meanwhile run this program."""
    global _program
    before, _program = _program, program
    try:
        yield
    finally:
        _program = before


class EtcdMember:
    """One member: its ports and its data outlive the process."""

    def __init__(self, name: str, base: Path, scheme: str) -> None:
        self.name = name
        self.client_port = free_port()
        self.peer_port = free_port()
        self.data = base / name
        self.client = f"{scheme}://127.0.0.1:{self.client_port}"
        self.peer = f"http://127.0.0.1:{self.peer_port}"
        self.child: Child | None = None


class EtcdCluster:
    """Members by number. `options` are flags of every one."""

    def __init__(self, processes: Processes, base: Path, count: int, options: tuple[str, ...] = ()) -> None:
        self._processes = processes
        self.options = options
        scheme = "https" if "--cert-file" in options else "http"
        self.members = [EtcdMember(f"etcd{number}", base, scheme) for number in range(count)]
        for member in self.members:
            self.start(member)
        for member in self.members:
            assert member.child
            wait_for_port(member.child, member.client_port)

    def start(self, member: EtcdMember) -> None:
        program = _program or external_programs.require("etcd")
        initial = ",".join(f"{it.name}={it.peer}" for it in self.members)
        member.child = self._processes.start(
            member.name,
            [
                program,
                *("--name", member.name, "--data-dir", str(member.data)),
                *("--listen-client-urls", member.client, "--advertise-client-urls", member.client),
                *("--listen-peer-urls", member.peer, "--initial-advertise-peer-urls", member.peer),
                *("--initial-cluster", initial, "--logger", "zap", "--log-level", "warn"),
                *ELECTION,
                *self.options,
            ],
        )

    def kill(self, *members: EtcdMember) -> None:
        """kill -9, all at once."""
        for member in members or tuple(self.members):
            assert member.child
            member.child.kill()
            self._processes.forget(member.child)
            member.child = None

    def restart(self, *members: EtcdMember) -> None:
        for member in members or tuple(self.members):
            self.start(member)
        for member in members or tuple(self.members):
            assert member.child
            wait_for_port(member.child, member.client_port)

    async def rejoin(self, member: EtcdMember) -> None:
        """Restarts the member and waits until it serves. Its port opens earlier, before it has a leader."""
        await asyncio.to_thread(self.restart, member)
        await asyncio.to_thread(self.ctl, "--command-timeout=15s", "endpoint", "health", member=member)

    def ctl(self, *arguments: str, member: EtcdMember | None = None, stdin: str = "") -> str:
        """What etcdctl answers, of the first member unless another is named."""
        ran = subprocess.run(
            [
                external_programs.require("etcdctl"),
                "--endpoints",
                (member or self.members[0]).client,
                *arguments,
            ],
            env={"ETCDCTL_API": "3"},
            input=stdin,
            capture_output=True,
            text=True,
            timeout=20,
        )
        assert ran.returncode == 0, ran.stderr
        return ran.stdout

    def forget_data(self) -> None:
        """Of killed members: what they start again with is another, empty etcd."""
        for member in self.members:
            shutil.rmtree(member.data)

    def url(self, prefix: str, query: str = "", scheme: str = "etcd", user: str = "") -> str:
        hosts = ",".join(f"127.0.0.1:{member.client_port}" for member in self.members)
        return f"{scheme}://{user}{hosts}/{prefix}{query}"


@contextmanager
def running_etcd(base: Path, count: int = 1, options: tuple[str, ...] = ()) -> Iterator[EtcdCluster]:
    """That many members of one etcd; all ended afterwards."""
    base.mkdir(parents=True, exist_ok=True)
    processes = Processes(base)
    try:
        yield EtcdCluster(processes, base, count, options)
    finally:
        for child in list(processes._children):
            child.kill()
