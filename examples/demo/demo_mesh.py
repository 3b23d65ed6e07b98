"""The demo's mesh. Each part is a separate process on loopback."""

import asyncio
import json
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from weft.files import write_private

from .errors import StepFailed
from .narrator import Narrator
from .ports import HOST, Ports
from .processes import Child, Processes
from .registry import Registry

NODE = "demo"
HTTP_PORT = 8500
GRPC_PORT = 8502
APP_PORT = 9080  # of the first instance; later instances count up
UPSTREAM_PORT = 9190  # likewise
PUBLIC_PORT = 21000  # likewise
ADMIN_PORT = 19000  # likewise
START_DEADLINE_S = 30.0
POLL_S = 0.05

EJECTION: dict[str, dict[str, object]] = {
    # It is short, so that the demo does not wait long for an instance.
    "orders": {"max_failures": 5, "base_ejection_time": "2s", "max_ejection_percent": 70},
    # It is off. The sidecars would avoid the broken instance at once, and leave no fault to find.
    "payments": {"enforcing_consecutive_5xx": 0},
}
"""How callers eject the instances of a service. The field names are Consul's."""


@dataclass(frozen=True)
class Service:
    """`program` follows `python -m`. It also gets `--listen`, and a flag for each upstream."""

    name: str
    protocol: str
    program: str
    upstreams: Sequence[str] = ()
    instances: int = 1


SHOP = (
    Service("front", "tcp", "", ("web", "search")),  # the demo's own customers call through its sidecar
    Service("web", "grpc", "examples.web", ("orders", "search")),
    Service("orders", "grpc", "examples.orders --name {id}", ("payments", "db"), instances=3),
    Service("search", "http", "examples.backend search"),
    Service("payments", "http", "examples.backend payments", instances=2),
    Service("db", "tcp", "examples.backend db"),
)
EDGES = {(service.name, upstream) for service in SHOP for upstream in service.upstreams}
DENIED_EDGE = ("front", "search")  # the only one without an intention


@dataclass
class Instance:
    """One instance of a service: the application, and the sidecar in front of it."""

    id: str
    service: Service
    app_port: int  # 0 without a program
    public_port: int
    admin_port: int
    upstream_ports: dict[str, int]
    credential: Path
    app: Child | None = None
    sidecar: Child | None = None

    def address_of(self, upstream: str) -> str:
        return f"{HOST}:{self.upstream_ports[upstream]}"


class DemoMesh:
    """`folder` holds logs, credentials and the ready file. Nothing else may use it."""

    def __init__(self, processes: Processes, folder: Path, narrator: Narrator) -> None:
        self._processes = processes
        self._folder = folder
        self._ports = Ports(narrator)
        self.registry: Registry
        self.instances: list[Instance] = []
        self.grpc_address = ""

    async def start_registry(self) -> None:
        ready = self._folder / "ready.json"
        http = self._ports.take(HTTP_PORT, "HTTP API")
        grpc = self._ports.take(GRPC_PORT, "registry gRPC")
        child = self._processes.start_weft(
            "registry", "dev", "--http-port", str(http), "--grpc-port", str(grpc), "--dns-port", "-1",
            "--default-intention", "deny", "--node-name", NODE, "--ready-file", str(ready),
        )  # fmt: skip
        await self.wait(ready.exists, "weft dev to be ready", child)
        told = json.loads(ready.read_text())
        self.registry = Registry(told["http"])
        self.grpc_address = told["grpc"]

    def instances_of(self, service: str) -> list[Instance]:
        return [instance for instance in self.instances if instance.service.name == service]

    async def start_services(self) -> None:
        """Registers and starts all instances of the shop, and allows its edges."""
        for source, destination in EDGES - {DENIED_EDGE}:
            await asyncio.to_thread(self.registry.intend, source, destination, "allow")
        for service in SHOP:
            await asyncio.to_thread(self.registry.set_protocol, service.name, service.protocol)
            for number in range(1, service.instances + 1):
                self.instances.append(self._plan(f"{service.name}-{number}", service))
        for instance in self.instances:
            credential = await asyncio.to_thread(self.registry.register, definition_of(instance))
            write_private(instance.credential, json.dumps(credential).encode())
        for instance in self.instances:
            self.start(instance)
        for instance in self.instances:
            await self.wait_ready(instance)
        await self.wait(lambda: not self.registry.critical(), "all health checks to pass")

    def _plan(self, name: str, service: Service) -> Instance:
        number = len(self.instances)
        first_upstream = UPSTREAM_PORT + sum(len(it.upstream_ports) for it in self.instances)
        return Instance(
            id=name,
            service=service,
            app_port=self._ports.take(APP_PORT + number, name) if service.program else 0,
            public_port=self._ports.take(PUBLIC_PORT + number, f"{name}'s sidecar"),
            admin_port=self._ports.take(ADMIN_PORT + number, f"admin of {name}'s sidecar"),
            upstream_ports={
                upstream: self._ports.take(port, f"{name}'s way to {upstream}")
                for port, upstream in enumerate(service.upstreams, first_upstream)
            },
            credential=self._folder / f"{name}.credential.json",
        )

    def start(self, instance: Instance) -> None:
        """Starts the application and its sidecar, or starts them again after `kill`."""
        if program := instance.service.program.format(id=instance.id).split():
            upstreams = [f"--{name}={instance.address_of(name)}" for name in instance.upstream_ports]
            listen = f"--listen={HOST}:{instance.app_port}"
            instance.app = self._processes.start_python(instance.id, *program, listen, *upstreams)
        instance.sidecar = self._processes.start_weft(
            f"{instance.id}-sidecar", "sidecar", "--credential", str(instance.credential),
            "--admin-address", f"{HOST}:{instance.admin_port}",
        )  # fmt: skip

    def kill(self, instance: Instance) -> None:
        """Kills the application and its sidecar, as a power loss would."""
        for child in filter(None, (instance.sidecar, instance.app)):
            child.kill()
            self._processes.forget(child)

    async def wait_ready(self, instance: Instance) -> None:
        url = f"http://{HOST}:{instance.admin_port}/ready"

        def ready() -> bool:
            try:
                with urllib.request.urlopen(url, timeout=1) as answer:
                    return bool(answer.status == 200)
            except urllib.error.HTTPError as refusal:
                refusal.close()
                return False
            except OSError:
                return False

        await self.wait(ready, f"the sidecar of {instance.id} to be ready", instance.sidecar)

    async def wait_passing(self, service: str, instances: set[str]) -> None:
        """Waits until exactly these instances pass their health checks."""
        await self.wait(
            lambda: set(self.registry.passing(service)) == instances,
            f"the health checks to pass for {', '.join(sorted(instances))} only",
        )

    def check_alive(self) -> None:
        """Raises StepFailed if a process has exited unexpectedly."""
        for child in self._processes.died():
            raise StepFailed(f"{child.name} ended with {child.exit_code}; it said:\n{child.said()}")

    async def wait(self, holds: Callable[[], bool], what: str, child: Child | None = None) -> None:
        """Waits until `holds`, which may block, is true. A failure shows the log of `child`."""
        end = time.monotonic() + START_DEADLINE_S
        while not await asyncio.to_thread(holds):
            self.check_alive()
            if time.monotonic() > end:
                said = f"; {child.name} said:\n{child.said()}" if child else ""
                raise StepFailed(f"waited {START_DEADLINE_S:g} s for {what}{said}")
            await asyncio.sleep(POLL_S)


def definition_of(instance: Instance) -> dict[str, Any]:
    """The registration of an instance, as any Consul client would write it."""
    upstreams = [
        {"DestinationName": name, "LocalBindPort": port}
        | ({"Config": {"passive_health_check": EJECTION[name]}} if name in EJECTION else {})
        for name, port in instance.upstream_ports.items()
    ]
    kind = "GRPC" if instance.service.protocol == "grpc" else "TCP"
    check = {kind: f"{HOST}:{instance.app_port}", "Interval": "1s", "Timeout": "1s"}
    return {
        "ID": instance.id,
        "Name": instance.service.name,
        "Address": HOST,
        "Port": instance.app_port,
        "Checks": [check] if instance.app_port else [],
        "Connect": {"SidecarService": {"Port": instance.public_port, "Proxy": {"Upstreams": upstreams}}},
    }
