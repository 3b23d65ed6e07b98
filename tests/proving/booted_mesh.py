"""Hosts with the shipped units, agents.join and one team's token. Scenes and steps act through this."""

import contextlib
import json
import re
import shlex
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any

from tests.proving.image import on_debian_13
from tests.proving.scene import DATACENTER, KEYS, LEAF_S, PACKAGE, Scene
from tests.support.identity.team_token import team_token
from tests.support.machines.hosts import WALL_CLOCK, Host, Lan
from tests.support.waiting import eventually

SECRETS = ("operator.key", "management.token", "agents.join", "ca.pem")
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


class BootedMesh:
    """Applications run on `back` and clients on `front`, each behind its own agent. One VM is both."""

    ON_DEBIAN_13: tuple[str, ...] = ("s2",)  # if the image has that tree; the others run Debian 12

    def __init__(
        self, lan: Lan, tree: Path, servers: int = 3, vms: tuple[str, ...] = ("back", "front")
    ) -> None:
        def boot(name: str) -> Host:
            newer = on_debian_13(tree)
            return lan.host(name, newer if name in self.ON_DEBIAN_13 and newer.exists() else tree)

        self.servers = [boot(f"s{number}") for number in range(1, servers + 1)]
        self.vms = [boot(name) for name in vms]
        self.hosts = [*self.servers, *self.vms]
        self.back, self.front = self.vms[0], self.vms[-1]
        self.chance = Random()  # the chain seeds it before each step
        self.others: list[Host] = []  # machines outside of the cluster
        self.etcd: Host | None = None  # has the log, instead of Raft
        self.tree = tree  # of machines that are set up from now on
        self.secrets: dict[str, str] = {}  # the operator's current ones, by the names of their files
        self.revoked: set[str] = set()
        self.founding_file = ""  # servers.join of the first day
        self.founding_file_admits = True
        self.backup: tuple[float, dict[str, str], bool] | None = None  # the time and both of these, then
        self.restores: list[tuple[float, float]] = []
        self.contests: list[Any] = []  # of scenes/holders.py
        self.has_restarted_services = False  # their sidecars then count from 0
        self.read_logs: dict[Any, tuple[int, list[Any]]] = {}  # of gauges.py: bytes and events by client
        self._lan = lan
        self._under_weft_run: list[str] = []

    def form(self) -> None:
        first = self.servers[0]
        self._start_server(first, "init = true\n")
        self.until(lambda: first.path(f"{KEYS}/agents.join").exists(), "the first server writes its keys")
        self.share({it: first.path(f"{KEYS}/{it}").read_text() for it in SECRETS})
        self.share({"team.token": team_token(lambda typed: self.weft(typed, at=first))})
        self.founding_file = first.path(f"{KEYS}/servers.join").read_text()
        for host in self.servers[1:]:
            host.write("/etc/weft/server/servers.join", self.founding_file)
        self.weft(f"ca set-config --leaf-ttl {LEAF_S}s", at=first)
        each(self._start_server, self.servers[1:])
        each(self._join, self.vms)

    def machine(self, name: str) -> Host:
        return next(it for it in self.hosts if it.name == name)

    def add_host(self, name: str) -> Host:
        self.others.append(self._lan.host(name, self.tree))
        return self.others[-1]

    def start_etcd(self) -> None:
        """Servers that are set up from now on keep their log there."""
        self.etcd = self.etcd or self.add_host("log")
        url = f"http://{self.etcd.address}:2379"
        self.start(self.etcd, "log", f"etcd --listen-client-urls {url} --advertise-client-urls {url}")
        self.until(lambda: self.etcd.run(f"curl -sSf {url}/health"), "etcd answers")

    def share(self, secrets: dict[str, str]) -> None:
        """Puts the operator's files and the servers' addresses into /root of each machine."""
        self.secrets |= {name: it.strip() for name, it in secrets.items()}
        files = {**self.secrets, "servers": " ".join(it.address for it in self.servers)}
        del files["operator.key"]
        for host in (it for it in self.hosts if it.has_power):
            for name, text in files.items():
                (new := host.path("/root/new-file")).touch(0o600)
                new.write_text(f"{text}\n")
                new.rename(new.with_name(name))

    def operator_key(self, server: Host) -> str:
        return server.run(f"head -n 1 {KEYS}/operator.key").strip()

    def install_server(self, server: Host, join_file: str, settings: str = "") -> None:
        """Boots an emptied server, and gives it its files. The first one still has `init = true`."""
        server.power_on()
        self.share({})
        server.write("/etc/weft/server/servers.join", join_file)
        self._configure(server, ("init = true\n" if server is self.servers[0] else "") + settings)

    def restart_server(self, server: Host) -> None:
        """Returns when the next one may restart."""
        server.run("systemctl restart weft-server")
        read = "curl -sSf --max-time 20 '127.0.0.1:8500/v1/catalog/nodes?consistent'"  # tokens may change
        self.until(lambda: server.run(read), f"{server.name} follows a leader")

    def restart_services(self) -> None:
        self.has_restarted_services = True
        units = {self.back: " ".join(self._under_weft_run)}
        each(
            lambda vm: vm.run(f"systemctl restart 'weft-service@*' {units.get(vm, '')}", timeout_s=120),
            self.vms,
        )

    def weft(self, typed: str, at: Host | None = None, check: bool = True) -> str:
        """The operator's command."""
        return (at or self.front).run(f"WEFT_HTTP_TOKEN_FILE=management.token weft {typed}", check=check)

    def admit(self, host: Host, *entries: str) -> None:
        """Lets the machine run these services without a token."""
        self.weft(f"machine add {host.name} {' '.join(entries)}")

    def get(self, path: str, at: Host | None = None, flags: str = "") -> str:
        """The operator's request to the HTTP API."""
        flags += ' --header "X-Consul-Token: $(cat management.token)"'
        return (at or self.front).run(
            f"curl -sS --fail-with-body --max-time 20 {flags} '127.0.0.1:8500{path}'"
        )

    def put(self, path: str, body: object, at: Host | None = None) -> str:
        return self.get(path, at, f"--request PUT --data {shlex.quote(json.dumps(body))}")

    def resolve(self, name: str) -> list[str]:
        """The addresses that the clients' resolver gives."""
        said = self.front.run(f"getent ahostsv4 {name} || true")
        return sorted({it.split()[0] for it in said.splitlines()})

    def tell(self, text: str) -> None:
        """A line of the run's output, under its step."""
        print(f"          {text}\n", end="")  # whole, also from a thread

    def token(self, policy: str, rules: str) -> str:
        """The secret of a new token that has a new policy."""
        self.front.write(f"{policy}.hcl", rules)
        self.weft(f"acl policy create {policy} --rules-file {policy}.hcl")
        return json.loads(self.weft(f"acl token create --policy {policy} --format json"))["SecretID"]

    def start(self, host: Host, name: str, typed: str) -> None:
        """Runs a program as the unit `name`."""
        host.write(f"/etc/proving/{name}.sh", f"cd /root && exec {typed}\n")
        host.write(f"/etc/systemd/system/{name}.service", _UNIT.format(name=name, clock=WALL_CLOCK), 0o644)
        host.run(f"systemctl enable --now {name}")

    def run(self, scene: Scene, typed: str, flags: str = "") -> None:
        """Starts the scene's application under `weft run`, as a unit with the scene's name."""
        service = f"--service {scene.name} --port {scene.port} --token-file team.token"
        self._under_weft_run.append(scene.name)
        self.start(self.back, scene.name, f"weft run {service} {flags} -- {typed}")

    def enable(self, scene: Scene, typed: str) -> None:
        """As `run`, but the sidecar is a unit of its own."""
        self.start(self.back, scene.name, typed)
        self.back.run(f"weft enable {scene.name} --port {scene.port} --token-file team.token")

    def signal(self, host: Host, unit: str, name: str) -> None:
        host.run(f"systemctl kill --kill-whom=main --signal={name} {unit}")

    def main_pid(self, host: Host, unit: str) -> int:
        return int(host.run(f"systemctl show --value --property=MainPID {unit}"))

    def listener_pid(self, host: Host, port: int) -> int:
        return int(re.search(r"pid=(\d+)", host.run(f"ss --listening --tcp --processes sport = {port}"))[1])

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
            voters = [it["Node"].lower() for it in self._peers() if it["Voter"]]
        except AssertionError as error:
            return [str(error)]
        return [f"{it.name} does not vote" for it in self.servers if it.name not in voters] or self.problems()

    def until(self, condition: Callable[[], Any], what: str, within_s: float = WAIT_S) -> Any:
        """The first true value. A command that fails counts as false."""
        return eventually(condition, what, within_s, despite=AssertionError)

    def _peers(self) -> list[dict[str, Any]]:
        if self.etcd:  # it has no members, so a healthy server counts as a voter
            leader = json.loads(self.get("/v1/status/leader")).partition(":")[0]
            nodes = [it["Node"] for it in json.loads(self.get("/v1/health/service/consul?passing"))]
            return [{"Node": it["Node"], "Leader": it["Address"] == leader, "Voter": True} for it in nodes]
        return json.loads(self.get("/v1/operator/raft/configuration"))["Servers"]

    def _join(self, vm: Host) -> None:
        server = self.servers[0].address
        if vm.path(PACKAGE).exists():  # the last release's `weft join` knows only dc1
            vm.write("/etc/weft/agent.toml", f'server = ["{server}"]\ndatacenter = "{DATACENTER}"\n', 0o644)
            vm.run("cp agents.join /etc/weft/join-token && systemctl enable --now weft-agent")
        else:
            vm.run(f"weft join {server} --datacenter {DATACENTER} --token-file agents.join")

    def _start_server(self, host: Host, more: str = "") -> None:
        self._configure(host, more)
        host.run("systemctl enable --now weft-server")

    def _configure(self, host: Host, more: str) -> None:
        if self.etcd:
            more += f'consensus = "etcd://{self.etcd.address}:2379/weft/{DATACENTER}?plaintext=allow"\n'
        settings = f'bind = "{host.address}"\ndatacenter = "{DATACENTER}"\n{more}'
        host.write("/etc/weft/server.toml", settings, 0o644)


def each(function: Callable[[Any], Any], items: list[Any]) -> list[Any]:
    """Side by side."""
    with ThreadPoolExecutor() as threads:
        return list(threads.map(function, items))
