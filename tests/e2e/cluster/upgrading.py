"""A sidecar beside a released version, and the upgrade of a process."""

import json
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.forking import WEFT
from tests.support.processes import Child, Processes, free_port
from tests.support.real_processes.agents import Agent
from tests.support.real_processes.dev_mesh import HOST
from tests.support.real_processes.servers import Process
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

    def register(self, agent: Agent) -> None:
        called = [
            {"DestinationName": name, "LocalBindPort": port, "Config": {"protocol": "grpc"}}
            for name, port in self.upstreams.items()
        ]
        sidecar = {"Port": free_port(), "Proxy": {"Upstreams": called, "Config": {"protocol": "grpc"}}}
        definition = {"Name": self.service, "Address": HOST, "Port": self.app_port}
        definition |= {
            "Connect": {"SidecarService": sidecar},
            "Check": {"TCP": f"{HOST}:{self.app_port}", "Interval": "1s"},
        }
        told = agent.ok("PUT", "/v1/agent/service/register?credential", definition)
        Credential.from_json(json.dumps(told)).write(self.folder / f"{self.service}.credential")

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


def upgrade(process: Process) -> None:
    process.stop()
    process.weft = WEFT
    process.start()
