"""Two instances of one library's server, either on their own or in the mesh."""

import asyncio
import os
import signal
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import grpc

from tests.support.forking import WEFT
from tests.support.processes import Child, Processes, free_port, sidecar_port_flag
from tests.support.real_processes.dev import Dev
from tests.support.waiting import HANG_S, until

from .programs import HELD_S, SERVICE, Reply, command_of

DIRECT, MESH = "direct", "mesh"
OWN_CONNECTIONS = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]


class Instance:
    """A server. `child` is what an operator stops: the server itself, or its `weft run`."""

    def __init__(self, processes: Processes, name: str, port: int, command: list[str]) -> None:
        self.address = f"127.0.0.1:{port}"
        self.child: Child | None = None
        self.pid = 0  # of the server
        self._start = lambda: processes.start(name, command)

    def has_exited(self) -> bool:
        return self.child is None or self.child.exit_code is not None

    async def ask(self, method: str) -> Reply:
        """Calls the server at its own port."""
        options = [*OWN_CONNECTIONS, ("grpc.initial_reconnect_backoff_ms", 100)]
        options.append(("grpc.max_reconnect_backoff_ms", 200))
        async with grpc.aio.insecure_channel(self.address, options) as channel:
            call = channel.unary_unary(f"/{SERVICE}/{method}")
            try:
                return Reply.parse(await call(b"hello", timeout=HANG_S, wait_for_ready=True))
            except grpc.RpcError as error:
                raise AssertionError(f"{self.child.name} does not answer: see {self.child.log}") from error

    async def ensure_running(self) -> None:
        if self._is_dead():
            await until(self.has_exited, "the instance is gone")
            self.pid, self.child = 0, self._start()
            self.pid = (await self.ask("Echo")).pid

    def signal(self, number: signal.Signals) -> None:
        if self.pid and not self.has_exited():
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    async def crash(self) -> None:
        """Returns when the server's sockets are closed."""
        self.signal(signal.SIGKILL)
        await until(self._is_dead, "the server is dead")

    def _is_dead(self) -> bool:
        return self.has_exited() or not Path(f"/proc/{self.pid}").exists()


@dataclass
class Side:
    """`addresses` are where the judged clients call. The second caller has `neighbour_addresses`."""

    name: str
    library: str
    instances: list[Instance]
    addresses: list[str]
    neighbour_addresses: list[str]

    async def ensure_running(self) -> None:
        await asyncio.gather(*(it.ensure_running() for it in self.instances))


def direct_side(library: str, processes: Processes) -> Side:
    instances = [
        Instance(processes, f"{library}-direct-{number}", port, [*command_of(library), "serve", str(port)])
        for number, port in enumerate((free_port(), free_port()), 1)
    ]
    addresses = [it.address for it in instances]
    return Side(DIRECT, library, instances, addresses, addresses)


def mesh_side(library: str, processes: Processes, dev: Dev) -> Side:
    """The mesh has its default settings, except that no time-out ends a stop."""
    dev.ok("PUT", "/v1/config", {"Kind": "service-defaults", "Name": library, "Protocol": "grpc"})

    def weft(command: str, service: str, *flags: str) -> list[str]:
        return [
            *WEFT,
            command,
            f"--http-addr={dev.http}",
            f"--service={service}",
            sidecar_port_flag(),
            *flags,
        ]

    def instance(number: int) -> Instance:
        port = free_port()
        flags = "--check-grpc", f"--port={port}", f"--drain-timeout={HELD_S}s", f"--stop-timeout={HELD_S}s"
        command = weft("run", library, *flags, "--", *command_of(library), "serve", str(port))
        return Instance(processes, f"{library}-mesh-{number}", port, command)

    def caller(role: str) -> list[str]:
        port, service = free_port(), f"{library}-{role}"
        processes.start(service, weft("sidecar", service, f"--upstream={library}={port}"))
        return [f"127.0.0.1:{port}"]

    return Side(MESH, library, [instance(1), instance(2)], caller("caller"), caller("neighbour"))
