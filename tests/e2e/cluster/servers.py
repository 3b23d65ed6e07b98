"""Real `weft server` processes: started, killed, stopped and looked at.

with PartitionableServers(folder, network(3), 3) as cluster:
    cluster.start_all()
    leader = cluster.leader()
"""

import json
import os
import ssl
import sys
import urllib.error
import urllib.request
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from ca import operator_key
from tests.e2e.cluster.network import Network
from tests.support.control_plane.cluster import DATACENTER, peer_tls
from tests.support.forking import WEFT
from tests.support.processes import Child
from tests.support.waiting import eventually
from weft.kernel.files import write_private
from weft.protocol.peers import server_name

ROOT = Path(__file__).resolve().parents[3]
ELECTED_S = 60.0  # two busy cores, and three interpreters that start
EXIT_S = 20.0
CALL_S = 15.0


class Restartable:
    """A server or an agent. `process` is that of its last start."""

    process: Child | None = None

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.exit_code is None

    def signal(self, number: int) -> None:
        self.process.signal(number)

    def kill(self) -> None:
        """kill -9; returns when it is gone."""
        if self.process:
            self.process.kill()

    def said(self) -> str:
        """The end of what it wrote."""
        return self.process.said() if self.process else ""


@dataclass
class Server(Restartable):
    """One server, and where it lives."""

    number: int
    host: str
    ports: dict[str, int]
    folder: Path
    prefix: list[str]
    flags: list[str]
    launcher: list[str] = field(default_factory=list)

    @property
    def name(self) -> str:
        return f"s{self.number}"

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @property
    def output(self) -> Path:
        return self.folder / "output"

    @property
    def address(self) -> str:
        """As the other servers know it."""
        return f"{self.host}:{self.ports['server']}"

    @property
    def http(self) -> str:
        """Without TLS, on the server's own machine."""
        return f"http://127.0.0.1:{self.ports['http']}"

    @property
    def https(self) -> str:
        return f"https://{self.host}:{self.ports['https']}"

    @property
    def grpc(self) -> str:
        return f"{self.host}:{self.ports['grpc']}"

    def start(self) -> None:
        if not self.prefix and not self.launcher:
            self.process = Child([*WEFT, "server", *self.flags], self.output)
            return
        command = [*self.prefix, sys.executable, "-m", "tests.e2e.cluster.server_process"]
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        command += [*self.launcher, "--", "server", *self.flags]
        self.process = Child(command, self.output, cwd=ROOT, env=environment)

    def ended(self) -> int:
        """The exit code of a process that ends by itself."""
        return self.process.wait(EXIT_S)

    def end(self) -> None:
        """SIGTERM, which must exit 0."""
        if self.running:
            assert self.process.stop(EXIT_S) == 0, f"{self.name} did not exit 0 on SIGTERM:\n{self.said()}"

    def makes_snapshot(self) -> bool:
        """Whether a snapshot is half-written right now."""
        return any((self.data / "log").glob("snapshot-*.tmp"))


class PartitionableServers:
    """`count` servers that begin a cluster together; `add` makes more. Ends them all when left."""

    def __init__(self, folder: Path, network: Network, count: int, *launcher: str) -> None:
        self.network = network
        self.token = str(uuid.uuid4())
        self._folder = folder
        self._launcher = list(launcher)
        self._issue = peer_tls()
        self._count = count
        self.servers: list[Server] = []
        operator_key.generate_file(folder / "ca.key")
        write_private(folder / "token", self.token.encode())
        for _ in range(count):
            self.add(expect=count)
        self.ca = folder / "s0" / "ca.pem"
        self.tls = ssl.create_default_context(cafile=str(self.ca))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for server in self.servers:
            server.kill()
        self.network.heal()
        self.network.close()
        if error:
            print(*(f"--- {server.name} said:\n{server.said()}" for server in self.servers), sep="\n")

    def add(self, *, expect: int = 0) -> Server:
        """A server with an empty disk, not started."""
        number = len(self.servers)
        folder = self._folder / f"s{number}"
        folder.mkdir()
        host, ports = self.network.host(number), self.network.ports(number)
        material = self._issue(server_name(DATACENTER), "localhost", "127.0.0.1", host)
        (folder / "ca.pem").write_bytes(material.roots_pem)
        (folder / "cert.pem").write_bytes(material.chain_pem)
        write_private(folder / "key.pem", material.key_pem)
        flags = ["--data-dir", folder / "data", "--node-name", f"s{number}", "--bind", host]
        flags += ["--dns-port", "-1", "--agent-port", "0"]
        for kind, port in ports.items():
            flags += [f"--{kind}-port", port]
        flags += ["--tls-ca", folder / "ca.pem", "--tls-cert", folder / "cert.pem"]
        flags += ["--tls-key", folder / "key.pem", "--ca-key-file", self._folder / "ca.key"]
        flags += ["--management-token-file", self._folder / "token", "--bootstrap-expect", expect]
        for other in range(self._count):
            if other != number:
                peer = f"{self.network.host(other)}:{self.network.ports(other)['server']}"
                flags += ["--retry-join", peer]
        server = Server(
            number,
            host,
            ports,
            folder,
            self.network.prefix(number),
            [str(flag) for flag in flags],
            list(self._launcher),
        )
        self.servers.append(server)
        return server

    def start_all(self) -> None:
        """Returns when there is a leader and every server answers consistently and is in the catalog."""
        for server in self.servers:
            if not server.running:
                server.start()
        for server in self.servers:
            self.wait(server)
        eventually(self._all_listed, "every server has told which commands it knows")

    def _all_listed(self) -> bool:
        status, text = self.call(self.servers[0], "GET", "/v1/catalog/service/consul")
        return status == 200 and len(json.loads(text)) == len(self.servers)

    def wait(self, server: Server) -> None:
        """Returns when the server serves consistent reads, and so has the log."""
        eventually(lambda: self._ready(server), f"{server.name} serves consistent reads")

    def _ready(self, server: Server) -> bool:
        assert server.running, f"{server.name} has ended:\n{server.said()}"
        try:
            return self.call(server, "GET", "/v1/catalog/services?consistent")[0] == 200
        except OSError:
            return False

    def call(
        self, server: Server, method: str, path: str, body: object = None, *, timeout_s: float = CALL_S
    ) -> tuple[int, str]:
        """Status and body. Raises OSError when there is no answer."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"X-Consul-Token": self.token}
        request = urllib.request.Request(server.https + path, data=data, method=method, headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=timeout_s, context=self.tls) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as refusal:
            with refusal:
                return refusal.code, refusal.read().decode()

    def ok(self, server: Server, method: str, path: str, body: object = None) -> Any:
        """The JSON of a call that must answer 200."""
        status, text = self.call(server, method, path, body)
        assert status == 200, f"{server.name} {method} {path}: {status} {text}"
        return json.loads(text) if text else None

    def leader(self, among: Sequence[Server] | None = None) -> Server:
        """Who leads, as one of these servers knows."""
        asked = [server for server in among or self.servers if server.running]

        def found() -> Server | None:
            for server in asked:
                try:
                    _, text = self.call(server, "GET", "/v1/status/leader", timeout_s=2)
                except OSError:
                    continue
                for candidate in self.servers:
                    if text == f'"{candidate.address}"':
                        return candidate
            return None

        leader: Server = eventually(found, "there is a leader")
        return leader

    def followers(self) -> list[Server]:
        leader = self.leader()
        return [server for server in self.servers if server is not leader]
