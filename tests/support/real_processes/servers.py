"""Real `weft server` processes, on loopback or on isolated machines, for tests that need a whole cluster.

with running_servers(tmp_path, 3) as cluster:
    cluster.leader().ok("PUT", "/v1/agent/service/register", {"Name": "web"})
"""

import base64
import json
import os
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from tests.support.forking import WEFT
from tests.support.machines.isolated import Machine
from tests.support.processes import Child, free_port
from tests.support.waiting import eventually
from weft_cli.program import run

TOKEN = "5a0bbd0e-7c4d-4e0f-9c0a-3f2b1d9e8a77"
READY_TIMEOUT_S = 40.0  # three interpreters start on two busy cores
EXIT_TIMEOUT_S = 20.0
CALL_TIMEOUT_S = 30.0


@dataclass
class Process:
    """A `weft server` or `weft agent`: its directory, and its process while it runs."""

    name: str
    folder: Path
    flags: tuple[str, ...]
    process: Child | None = None
    told: dict[str, str] = field(default_factory=dict)
    weft: tuple[str, ...] = WEFT  # which version of the program, from the next start on
    machine: Machine | None = None  # by default ours

    @property
    def host(self) -> str:
        return self.machine.address if self.machine else "127.0.0.1"

    @property
    def data(self) -> Path:
        return self.folder / self.name

    def command(self) -> list[str]:
        """What starts it, but for the ready file and the flags."""
        raise NotImplementedError

    def start(self) -> None:
        """Returns once it listens; whether it belongs to a cluster is another matter."""
        ready = self.launch()
        assert self.process.exit_code is None, self.said()
        self.told = json.loads(ready.read_text())

    def launch(self) -> Path:
        """Returns the ready file once it listens, or has ended."""
        ready = self.spawn()
        eventually(lambda: ready.exists() or not self.is_alive, f"{self.name} listens")
        return ready

    def spawn(self) -> Path:
        """Returns the path of the ready file at once. `told` stays that of the last `start`."""
        ready = self.folder / f"{self.name}.ready.json"
        ready.unlink(missing_ok=True)
        command = [*self.command(), "--ready-file", str(ready), *self.flags]
        self.process = Child(self.machine.inside(*command) if self.machine else command, self.log)
        return ready

    @property
    def log(self) -> Path:
        return self.folder / f"{self.name}.log"

    def said(self) -> str:
        return self.log.read_text(errors="replace")

    def signal(self, number: int) -> None:
        self.process.signal(number)

    def kill(self) -> None:
        """As a machine that loses power."""
        self.process.kill()
        self.process = None

    def stop(self) -> None:
        """By SIGTERM, which must exit 0."""
        self.process.terminate()
        self.until_exit()

    def until_exit(self) -> None:
        assert self.exit_code() == 0, self.said()

    def exit_code(self) -> int:
        """Waits for it to end."""
        code = self.process.wait(EXIT_TIMEOUT_S)
        self.process = None
        return code

    @property
    def running(self) -> bool:
        """Whether it should run: the test has started it, and has not seen to its end."""
        return self.process is not None

    @property
    def is_alive(self) -> bool:
        return self.running and self.process.exit_code is None

    def call(
        self,
        method: str,
        path: str,
        body: object = None,
        token: str = TOKEN,
        *,
        timeout_s: float = CALL_TIMEOUT_S,
        **sent: str,
    ) -> tuple[int, dict[str, str], bytes]:
        """Status, headers and body. Never raises for a status. `sent` are further headers."""
        data = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        headers = {name.replace("_", "-"): value for name, value in sent.items()}
        headers |= {"X-Consul-Token": token} if token else {}
        request = urllib.request.Request(f"http://{self.told['http']}{path}", data, headers, method=method)

        def send() -> tuple[int, dict[str, str], bytes]:
            try:
                with urllib.request.urlopen(request, timeout=timeout_s) as answer:
                    return answer.status, dict(answer.headers), answer.read()
            except urllib.error.HTTPError as refusal:
                with refusal:
                    return refusal.code, dict(refusal.headers), refusal.read()

        return self.machine.call(send) if self.machine else send()

    def ok(self, method: str, path: str, body: object = None) -> Any:
        """The JSON of a call that must answer 200; None where the body is empty."""
        status, _, answer = self.call(method, path, body)
        assert status == 200, f"{self.name}: {method} {path}: {status} {answer.decode(errors='replace')}"
        return json.loads(answer) if answer else None

    def node(self, name: str) -> Any:
        """The node with its services, or None. The API also reads `a2` as the start of another node's id."""
        found = self.ok("GET", f"/v1/catalog/node/{name}")
        return found if found and found["Node"]["Node"] == name else None

    def knows(self, service: str) -> bool:
        """Whether the catalog has the service, read through the leader."""
        return bool(self.ok("GET", f"/v1/catalog/service/{service}"))


@dataclass
class Server(Process):
    """One server."""

    port: int = 0  # for other servers

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def server_id(self) -> str:
        return self.told["server_id"]

    def command(self) -> list[str]:
        command = [*self.weft, "server", "--data-dir", str(self.data), "--node-name", self.name]
        return [*command, "--server-port", str(self.port)]

    def until_consistent(self) -> None:
        """Returns when it serves consistent reads, and so has the log."""
        eventually(
            lambda: self.call("GET", "/v1/catalog/services?consistent")[0] == 200,
            f"{self.name} serves consistent reads",
            despite=OSError,
            child=self.process,
        )


@dataclass
class LoopbackServers:
    """Servers by the order they were made in. Each serves HTTP on the loopback of its machine."""

    folder: Path
    servers: list[Server] = field(default_factory=list)

    @property
    def ca(self) -> Path:
        return self.folder / "weft-server-ca.pem"

    @property
    def joins(self) -> tuple[str, ...]:
        """The flags that lead a server to all of these."""
        return tuple(part for server in self.servers for part in ("--retry-join", server.address))

    def add(self, *flags: str, name: str = "", machine: Machine | None = None) -> Server:
        """A new server, with a certificate of its own; not started yet."""
        name = name or f"s{len(self.servers) + 1}"
        create = ["tls", "cert", "create", "--node", name, "--dir", str(self.folder)]
        if machine:
            create += ["--address", machine.address]
            flags += ("--bind", machine.address)
        assert run(create) == 0
        ports = (f"--{kind}-port={free_port()}" for kind in ("http", "https", "grpc", "agent"))
        base = (
            *ports,  # also when it starts again
            *("--tls-ca", str(self.ca)),
            *("--tls-cert", str(self.folder / f"dc1-server-{name}.pem")),
            *("--tls-key", str(self.folder / f"dc1-server-{name}-key.pem")),
            *("--ca-key-file", str(self.folder / "ca.key")),
            *("--management-token-file", str(self.folder / "token")),
        )
        server = Server(name, self.folder, (*base, *flags), machine=machine, port=free_port())
        self.servers.append(server)
        return server

    @property
    def running(self) -> list[Server]:
        return [server for server in self.servers if server.running]

    def leader(self, within_s: float = READY_TIMEOUT_S, *, asked: Sequence[Server] = ()) -> Server:
        """The server that all the asked ones take for the leader; by default, all that run."""
        found: Server = eventually(lambda: self._agreed(asked), f"a leader\n{self.said()}", within_s)
        return found

    def _agreed(self, asked: Sequence[Server] = ()) -> Server | None:
        named = {json.loads(server.call("GET", "/v1/status/leader")[2]) for server in asked or self.running}
        return next((it for it in self.running if named == {it.address}), None)

    def followers(self) -> list[Server]:
        leader = self.leader()
        return [server for server in self.running if server is not leader]

    def when_ready(self) -> None:
        """Until each running server has in its own memory all of them, the CA's root and the token's row.

        A server finds the leader's listeners in its own catalog, and an agent knows a token only by its row.
        """
        names = {server.name for server in self.running}

        def told(server: Server) -> bool:
            paths = ("catalog/nodes", "connect/ca/roots", "acl/token/self")
            answers = [server.call("GET", f"/v1/{path}?stale") for path in paths]
            if any(status != 200 for status, _, _ in answers):
                return False
            nodes, roots, _ = (json.loads(body) for _, _, body in answers)
            return names <= {row["Node"] for row in nodes} and bool(roots["ActiveRootID"])

        def ready() -> bool:
            leader = self._agreed()
            serves = leader is not None and leader.call("GET", "/v1/catalog/nodes")[0] == 200
            return serves and all(map(told, self.running))

        eventually(ready, f"every server is known\n{self.said()}")

    def said(self) -> str:
        return "\n".join(
            f"--- {server.name}\n{server.said()[-3000:]}" for server in self.servers if server.told
        )

    @contextmanager
    def started(self, *, at_once: bool = False) -> Iterator[Self]:
        """Starts them all, and kills what runs at the end. An error in the block shows their logs.

        `at_once` saves time where they are not forked. Any of them may then get the usual port for DNS.
        """
        try:
            if at_once:
                with ThreadPoolExecutor() as threads:
                    list(threads.map(Server.start, self.servers))
            else:
                for server in self.servers:
                    server.start()
            self.when_ready()
            yield self
        except Exception as error:
            error.add_note(self.said())
            raise
        finally:
            self.close()

    def close(self) -> None:
        for server in self.running:
            server.kill()


def prepare(folder: Path) -> LoopbackServers:
    """A folder with what servers share: root, operator's key, management token."""
    assert run(["tls", "ca", "create", "--dir", str(folder)]) == 0
    for name, text in (("ca.key", base64.b64encode(os.urandom(32)).decode()), ("token", TOKEN)):
        (folder / name).touch(mode=0o600)
        (folder / name).write_text(text + "\n")
    return LoopbackServers(folder)


def founders(
    folder: Path, count: int, weft: tuple[str, ...] = WEFT, machines: Sequence[Machine] = ()
) -> LoopbackServers:
    """Servers that will begin a cluster together, on the first of `machines` if there are any."""
    cluster = prepare(folder)
    for number in range(count):
        cluster.add(machine=machines[number] if machines else None).weft = weft
    for server in cluster.servers:
        server.flags += ("--bootstrap-expect", str(count), *cluster.joins)
    return cluster


@contextmanager
def running_servers(folder: Path, count: int, weft: tuple[str, ...] = WEFT) -> Iterator[LoopbackServers]:
    """A cluster that has just begun; what runs at the end is killed."""
    with founders(folder, count, weft).started() as cluster:
        yield cluster
