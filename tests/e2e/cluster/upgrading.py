"""Servers, sidecars and gateways of a release, and their upgrade."""

import io
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from registry.backup.verification import load
from registry.catalog.state import State
from tests.samples.logs import checksums
from tests.support.forking import WEFT
from tests.support.other_programs.etcd import running_etcd
from tests.support.processes import Child, Processes, free_port
from tests.support.real_processes.dev_mesh import HOST
from tests.support.real_processes.servers import TOKEN, LoopbackServers, Process, Server, prepare
from tests.support.sources import PROJECT
from tests.support.waiting import eventually
from weft.identity.credential import Credential

DRAINED_S = 30.0


@dataclass
class Sidecar:
    """Beside one instance that is registered with the agent."""

    processes: Processes
    folder: Path
    service: str
    app_port: int
    upstreams: dict[str, int] = field(default_factory=dict)
    child: Child | None = None

    def start_application(self) -> None:
        options = f"--listen={HOST}:{self.app_port}", f"--name={self.service}"
        self.processes.start_python(
            f"{self.service}-app", "tests.support.real_processes.matrix_app", *options
        )

    def register(self, agent: Process, token: str = TOKEN) -> None:
        called = []
        for upstream, port in self.upstreams.items():
            name, _, peer = upstream.partition("@")
            destination = {"DestinationName": name} | ({"DestinationPeer": peer} if peer else {})
            called.append(destination | {"LocalBindPort": port, "Config": {"protocol": "grpc"}})
        sidecar = {"Port": free_port(), "Proxy": {"Upstreams": called, "Config": {"protocol": "grpc"}}}
        definition = {"Name": self.service, "Address": HOST, "Port": self.app_port}
        definition |= {
            "Connect": {"SidecarService": sidecar},
            "Check": {"TCP": f"{HOST}:{self.app_port}", "Interval": "1s"},
        }
        status, _, told = agent.call("PUT", "/v1/agent/service/register?credential", definition, token)
        assert status == 200, told
        Credential.from_json(told).write(self.folder / f"{self.service}.credential")

    def start(self, weft: tuple[str, ...], *flags: str) -> Child:
        """Returns once it serves."""
        ready = self.folder / f"{self.service}.ready"
        ready.unlink(missing_ok=True)
        files = {"credential": "credential", "state-dir": "state", "ready-file": "ready"}
        options = [f"--{name}={self.folder}/{self.service}.{file}" for name, file in files.items()]
        child = self.child = self.processes.start(self.service, [*weft, "sidecar", *options, *flags])
        eventually(lambda: ready.exists() or child.exit_code is not None, f"{self.service} serves")
        assert child.exit_code is None, child.said()
        return child

    def replace(self) -> None:
        """By this version, which takes over. The old one drains, and ends with 0."""
        old = self.child
        assert old is not None
        self.start(WEFT, "--takeover")
        assert old.wait(DRAINED_S) == 0, old.said()
        self.processes.forget(old)


def restart_as(process: Process, weft: tuple[str, ...]) -> None:
    process.stop()
    process.weft = weft
    process.start()


def upgrade(process: Process) -> None:
    restart_as(process, WEFT)


@contextmanager
def three_servers(folder: Path, engine: str, weft: tuple[str, ...]) -> Iterator[LoopbackServers]:
    """A cluster that has just begun, with its log in Raft or in etcd."""
    with ExitStack() as stack:
        flags = ["--bootstrap-expect=3"]
        if engine == "etcd":
            flags = ["--consensus", stack.enter_context(running_etcd(folder / "etcd")).url("weft")]
        cluster = stack.enter_context(closing(prepare(folder)))
        flags.append("--dns-port=-1")  # servers that start together would race for the default port
        for server in [cluster.add(*flags) for _ in range(3)]:
            server.flags += tuple(
                f"--retry-join={member.address}" for member in cluster.servers if engine == "raft"
            )
        start_all(cluster, weft)
        yield cluster


def start_all(cluster: LoopbackServers, weft: tuple[str, ...]) -> None:
    for server in cluster.servers:
        server.weft = weft
    with ThreadPoolExecutor() as pool:
        list(pool.map(Server.start, cluster.servers))
    cluster.when_ready()


def assert_replicas_are_equal(cluster: LoopbackServers) -> None:
    """Compares the whole state of each server, once all have applied the same entry. No client may write."""

    def states_at_one_index() -> list[State]:
        archives = [server.call("GET", "/v1/snapshot?stale")[2] for server in cluster.servers]
        states = [load(io.BytesIO(archive)).state for archive in archives]
        return states if len({state.index for state in states}) == 1 else []

    first, *others = map(checksums, eventually(states_at_one_index, "all servers are at one index"))
    differing = {table for other in others for table, _ in first.items() ^ other.items()}
    assert not differing, f"the servers differ in {sorted(differing)}"


def versions_of_servers(server: Server) -> list[int]:
    """The newest version of commands that each server has reported."""
    rows = server.ok("GET", "/v1/catalog/service/consul")
    return [int(row["ServiceMeta"]["command_level"]) for row in rows]


@dataclass
class Gateway:
    """Started through a link to its version, as the shipped unit does."""

    processes: Processes
    folder: Path
    kind: str
    registry: Process
    child: Child | None = None
    started: int = 0

    def start(self, source: Path) -> None:
        """Starts a further replica, and returns once it serves."""
        self.started += 1
        self._install(source)
        begin = f"import os, sys; sys.path[0] = os.path.realpath({str(self._link)!r}); import weft.cli as it"
        ready = self.folder / f"{self._name}.ready"
        flags = [f"--id={self._name}", f"--address={HOST}", f"--ready-file={ready}"]
        flags += [f"--state-dir={self._state_dir}", f"--http-addr={self.registry.told['http']}"]
        flags += [f"--token-file={self.folder / 'token'}"]
        if self.kind == "mesh":
            flags += [f"--port={free_port()}", f"--wan-address={HOST}:{free_port()}"]
        command = [sys.executable, "-c", f"{begin}; sys.exit(it.main())", "gateway", self.kind, *flags]
        self.child = self.processes.start(self._name, command)
        eventually(ready.exists, f"{self._name} serves", child=self.child)

    def reload(self) -> None:
        """A hot restart as today's version, which only a mesh gateway lacks."""
        self._install(PROJECT)
        subprocess.run([*WEFT, "unit", "reload", self._state_dir], check=True, timeout=4 * DRAINED_S)

    def replace(self) -> None:
        """Starts a replica of today's version, and then drains the old one."""
        old = self.child
        assert old is not None
        self.start(PROJECT)
        passing = f"/v1/health/service/{self.kind}-gateway?passing"
        eventually(lambda: len(self.registry.ok("GET", passing)) == 2, "both replicas are healthy")
        assert old.stop(2 * DRAINED_S) == 0, old.said()
        self.processes.forget(old)

    def kill(self) -> None:
        """Also ends the successor of a reload, which is no child of the test."""
        for command in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                if bytes(self._link) in command.read_bytes():
                    os.kill(int(command.parent.name), signal.SIGKILL)

    @property
    def _name(self) -> str:
        return f"{self.kind}-{self.started}"

    @property
    def _link(self) -> Path:
        return self.folder / f"{self.kind}.installed"

    @property
    def _state_dir(self) -> Path:
        return self.folder / f"{self._name}.state"

    def _install(self, source: Path) -> None:
        self._link.unlink(missing_ok=True)
        self._link.symlink_to(source)
