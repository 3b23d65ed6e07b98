"""Hosts with systemd, set up as docs/operating/install.md says. Scenes and steps act through this."""

import contextlib
import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any

from tests.proving.scene import Scene
from tests.support.hosts import WALL_CLOCK, Host, Lan

DATACENTER = "harbour"
CALLER = "shop"  # the service of all clients
KEYS = "/var/lib/private/weft-server/keys"
WAIT_S = 90.0
_UNIT = """
[Unit]
After=weft-agent.service
StartLimitIntervalSec=0
[Service]
Environment=LD_PRELOAD={clock}
ExecStart=/bin/sh /etc/proving/{name}.sh
Restart=on-failure
RestartSec=1s
KillMode=mixed
TimeoutStopSec=100s
[Install]
WantedBy=multi-user.target
"""


class Mesh:
    """Applications run on `back` and clients on `front`, each behind its own agent. One VM is both."""

    def __init__(
        self, lan: Lan, tree: Path, servers: int = 3, vms: tuple[str, ...] = ("back", "front")
    ) -> None:
        self.servers = [lan.host(f"s{number}", tree) for number in range(1, servers + 1)]
        self.vms = [lan.host(name, tree) for name in vms]
        self.hosts = [*self.servers, *self.vms]
        self.back, self.front = self.vms[0], self.vms[-1]
        self.chance = Random()  # the chain seeds it before each step

    def form(self) -> None:
        first = self.servers[0]
        self._start_server(first, "init = true\n")
        self.until(lambda: first.path(f"{KEYS}/agents.join").exists(), "the first server writes its keys")
        keys = {it.name: it.read_text() for it in first.path(KEYS).iterdir()}
        for host in self.hosts:
            for name in ("management.token", "services.token", "agents.join", "ca.pem"):
                host.write(name, keys[name])
        for host in self.servers[1:]:
            host.write("/etc/weft/server/servers.join", keys["servers.join"])
        self.weft("ca config --leaf-ttl 60s", at=first)
        each(self._start_server, self.servers[1:])
        join = f"weft join {first.address} --datacenter {DATACENTER} --token-file agents.join"
        each(lambda host: host.run(join), self.vms)

    def weft(self, typed: str, at: Host | None = None, check: bool = True) -> str:
        """The operator's command."""
        return (at or self.front).run(f"WEFT_HTTP_TOKEN_FILE=management.token weft {typed}", check=check)

    def get(self, path: str) -> str:
        """The operator's request to the HTTP API."""
        token = '--header "X-Consul-Token: $(cat management.token)"'
        return self.front.run(f"curl -sS --fail-with-body --max-time 20 {token} '127.0.0.1:8500{path}'")

    def start(self, host: Host, name: str, typed: str) -> None:
        """Runs a program as the unit `name`."""
        host.write(f"/etc/proving/{name}.sh", f"cd /root && exec {typed}\n")
        host.write(f"/etc/systemd/system/{name}.service", _UNIT.format(name=name, clock=WALL_CLOCK), 0o644)
        host.run(f"systemctl enable --now {name}")

    def run(self, scene: Scene, typed: str, flags: str = "") -> None:
        """Starts the scene's application under `weft run`, as a unit with the scene's name."""
        service = f"--service {scene.name} --port {scene.port} --token-file services.token"
        self.start(self.back, scene.name, f"weft run {service} {flags} -- {typed}")

    def enable(self, scene: Scene, typed: str) -> None:
        """As `run`, but the sidecar is a unit of its own."""
        self.start(self.back, scene.name, typed)
        self.back.run(f"weft enable {scene.name} --port {scene.port} --token-file services.token")

    def signal(self, host: Host, unit: str, name: str) -> None:
        host.run(f"systemctl kill --kill-whom=main --signal={name} {unit}")

    def main_pid(self, host: Host, unit: str) -> int:
        return int(host.run(f"systemctl show --value --property=MainPID {unit}"))

    def kill(self, host: Host, unit: str) -> None:
        """Returns when systemd has started it again."""
        before = self.main_pid(host, unit)
        self.signal(host, unit, "KILL")
        self.until(lambda: self.main_pid(host, unit) not in (0, before), f"systemd restarts {unit}")
        self.until(lambda: host.run(f"systemctl is-active {unit}"), f"{unit} is ready")

    @contextlib.contextmanager
    def without_restart(self, scene: Scene) -> Iterator[None]:
        before = self.main_pid(self.back, scene.name)
        yield
        assert self.main_pid(self.back, scene.name) == before, f"the unit {scene.name} has started again"

    def journal(self, host: Host) -> str:
        return host.journal()

    def leader(self) -> Host:
        (name,) = self.until(lambda: [it["Node"] for it in self._peers() if it["Leader"]], "a server leads")
        return next(it for it in self.servers if it.name == name)

    def any_server(self) -> Host:
        """The leader in half of all draws."""
        leader = self.leader()
        followers = [it for it in self.servers if it is not leader]
        return self.chance.choice([leader, leader, *followers])

    def is_passing(self, service: str) -> bool:
        return bool(json.loads(self.get(f"/v1/health/connect/{service}?passing")))

    def problems(self) -> list[str]:
        """What `weft doctor` names."""
        said = self.weft("doctor --http-addr 127.0.0.1:8500 2>&1", check=False)
        lines = [it for it in said.splitlines() if not it.startswith(" ")]  # remedies are indented
        return [it for it in lines if it.split()[:1] not in (["ok"], ["note"])]

    def doctor_names(self, cause: str) -> None:
        self.until(lambda: any(cause in it for it in self.problems()), f"weft doctor names {cause}")

    def ailments(self) -> list[str]:
        """Empty when the mesh is whole."""
        try:
            voters = [it["Node"] for it in self._peers() if it["Voter"]]
        except AssertionError as error:
            return [str(error)]
        return [f"{it.name} does not vote" for it in self.servers if it.name not in voters] or self.problems()

    def until(self, condition: Callable[[], Any], what: str, within_s: float = WAIT_S) -> Any:
        """The first true value. A command that fails counts as false."""
        end, why = time.monotonic() + within_s, ""
        while time.monotonic() < end:
            try:
                if value := condition():
                    return value
            except AssertionError as error:
                why = f"\n{error}"
            time.sleep(0.5)
        raise AssertionError(f"not within {within_s:g} s: {what}{why}")

    def _peers(self) -> list[dict[str, Any]]:
        return json.loads(self.get("/v1/operator/raft/configuration"))["Servers"]

    def _start_server(self, host: Host, more: str = "") -> None:
        host.write(
            "/etc/weft/server.toml", f'bind = "{host.address}"\ndatacenter = "{DATACENTER}"\n{more}', 0o644
        )
        host.run("systemctl enable --now weft-server")


def each(function: Callable[[Any], Any], items: list[Any]) -> list[Any]:
    """Side by side."""
    with ThreadPoolExecutor() as threads:
        return list(threads.map(function, items))
