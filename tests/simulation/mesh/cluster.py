"""One cluster as its operator knows it, and the manual's commands that build it."""

import http.client
import json
import random
from typing import TYPE_CHECKING, Any, NamedTuple

from ..system.kernel import FILES_LIMIT, KERNEL, Process, sleep
from .application import Instance
from .hosts import TOKEN_FILE, Host, RunApplication, Unit
from .rights import Rights, Token

if TYPE_CHECKING:
    from .world import World

SERVER_DATA = "/var/lib/weft"
AGENT_DATA = "/var/lib/weft-agent"
UPSTREAMS = {"web": ("orders", "stock"), "orders": ("stock",), "stock": ()}
EDGES = [(caller, called) for caller, upstreams in UPSTREAMS.items() for called in upstreams]
# Soft limits that a supervisor may use up here, as it uses up 1,024 files for hundreds of upstreams.
FEW_FILES = (10, 16)


class Answer(NamedTuple):
    status: int  # 0 if there was none; a write may then have happened or not
    body: Any = None
    index: int = 0


class Cluster:
    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.servers: list[Unit] = []
        self.agents: list[Unit] = []
        self.instances: list[Instance] = []
        self.gateways: list[Unit] = []
        self.upstreams = UPSTREAMS  # of each of its services
        self.keys: dict[str, bytes] = {}  # the operator's copies of the files in the servers' keys/
        self.rights = Rights(self)

    @property
    def nodes(self) -> list[Unit]:
        return self.servers + self.agents

    def instances_of(self, service: str) -> list[Instance]:
        return [it for it in self.instances if it.service == service]

    def instances_behind(self, upstream: str) -> list[Instance]:
        """Those that serve an upstream such as `orders` or `orders@dc1`. Only the first cluster has any."""
        serving = self.world.cluster.instances_of(upstream.partition("@")[0])
        return [it for it in serving if not it.is_in_maintenance]

    def instances_on(self, host: Host) -> list[Instance]:
        return [it for it in self.instances if it.host is host]

    def shell(self, draw: random.Random) -> Host:
        """A machine at which the operator types. He cannot tell whether its agent or server is well."""
        hosts = [unit.host for unit in self.nodes if unit.host.boot]
        if not hosts:
            raise NotPossible
        return draw.choice(hosts)

    def run(self, draw: random.Random, command: str, **options: Any) -> Process:
        return self.shell(draw).run(command, **options)

    def call(
        self, method: str, path: str, body: Any = None, *, timeout_s: float = 15.0, token: str = ""
    ) -> Answer:
        """Calls the HTTP API of the machine on which the calling thread runs."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        connection = http.client.HTTPConnection("127.0.0.1", 8500, timeout_s)
        try:
            connection.request(
                method, path, data, {"X-Consul-Token": token or self.keys["management.token"].strip()}
            )
            response = connection.getresponse()
            text = response.read()
        except OSError, http.client.HTTPException:
            return Answer(0)
        finally:
            connection.close()
        is_json = text and "json" in response.getheader("content-type", "")
        index = int(response.getheader("X-Consul-Index", 0))
        return Answer(response.status, json.loads(text) if is_json else text.decode(errors="replace"), index)

    def ask(self, host: Host, method: str, path: str, body: Any = None, *, is_told: bool = True) -> Answer:
        """As `curl` on that machine."""
        if is_told:
            data = "" if body is None else f" -d '{json.dumps(body)}'"
            self.world.say(f"{host}$ curl -X {method} 'localhost:8500{path}'{data}")
        answers = [Answer(0)]
        self.world.spawn(host, "curl", lambda: answers.append(self.call(method, path, body))).wait()
        if is_told and answers[-1].status != 200:
            self.world.say(f"    {answers[-1].status or 'no answer'} {str(answers[-1].body or '').strip()}")
        return answers[-1]

    # --- as in docs/operating/cluster.md ---

    def found(self, servers: int, agents: int) -> None:
        first = self.world.new_host("s")
        command = f"weft server --data-dir {SERVER_DATA} --bind {first.ip} --datacenter {self.name} --init"
        self.servers.append(self.world.start_unit(first, "weft-server", command))
        keys = first.file(f"{SERVER_DATA}/keys")
        names = ("servers.join", "agents.join", "management.token", "ca.pem")
        self.world.require(
            lambda: all((keys / name).exists() for name in names), "the first server writes its keys"
        )
        self.keys = {name: (keys / name).read_bytes() for name in names}
        self.hand_out_keys(first)
        for _ in range(servers - 1):
            self.add_server(self.world.new_host("s"), self.keys["servers.join"])
        for _ in range(agents):
            command, services = self.rights.draw_join(KERNEL.draw, name := self.world.new_name("vm"))
            token = self.insist(command).output.encode()
            flags = KERNEL.draw.choice(("", "", "--ephemeral"))
            self.add_agent(host := self.world.new_host("vm", name=name), token, flags)
            self.rights.on_joining(host, command, services)

    def hand_out_keys(self, host: Host) -> None:
        host.write(TOKEN_FILE, self.keys["management.token"])

    def add_server(self, host: Host, join_file: bytes, flags: str = "") -> Unit:
        self.hand_out_keys(host)
        host.write("/etc/weft/servers.join", join_file)
        command = f"weft server --data-dir {SERVER_DATA} --bind {host.ip} --join-file /etc/weft/servers.join"
        self.servers.append(unit := self.world.start_unit(host, "weft-server", f"{command} {flags}".strip()))
        return unit

    def add_agent(self, host: Host, join_token: bytes, flags: str = "") -> Unit:
        self.hand_out_keys(host)
        host.write("/etc/weft/agents.join", join_token)
        servers = " ".join(f"--server {unit.host.ip}" for unit in self.servers)
        command = f"weft agent --data-dir {AGENT_DATA} {servers} --join-token-file /etc/weft/agents.join"
        self.agents.append(unit := self.world.start_unit(host, "weft-agent", f"{command} {flags}".strip()))
        return unit

    def deploy(self, host: Host, service: str, version: str = "v1", token: Token | None = None) -> Instance:
        """Starts an instance under `weft run`, or beside a sidecar's unit, on the lowest free ports."""
        world = self.world
        taken = {it.port for it in world.application.instances.values() if it.sidecar in host.units}
        slot = next(number for number in range(1, 100) if 9000 + number not in taken)
        upstreams = {name: 7000 + 10 * slot + at for at, name in enumerate(self.upstreams[service])}
        instance = Instance(self, service, world.new_name(f"{service}-"), 9000 + slot, upstreams, version)
        right = self.rights.before_start(instance, host, token)
        instance.is_in_maintenance = host.is_in_maintenance
        world.application.instances[instance.id] = instance
        flags = "".join(f" --upstream {name}={port}" for name, port in upstreams.items())
        flags = (
            f"--service {service} --id {instance} --port {instance.port}{flags}"
            f" --meta version={version} --check-http /health{right}"
            f" --state-dir /var/lib/weft-service/{instance}"
        )
        draw = random.Random(f"{world.style} {instance}")
        instance.is_run = draw.random() < world.style
        command = (
            f"weft run {flags} -- application {instance}" if instance.is_run else f"weft sidecar {flags}"
        )
        limit = draw.choice((FILES_LIMIT, FILES_LIMIT, (draw.randint(*FEW_FILES), FILES_LIMIT[1])))
        instance.sidecar = world.start_unit(host, f"weft-service@{instance}", command, limit)
        if instance.is_run:
            instance.application = RunApplication(instance.sidecar, instance.id)
            host.units.append(instance.application)
        else:
            instance.application = world.start_unit(host, instance.id, f"application {instance}")
        self.instances.append(instance)
        return instance

    def retire(self, instance: Instance) -> None:
        """Stops the sidecar's unit, which drains and deregisters the instance, and then the application."""
        self.instances.remove(instance)
        for unit in (instance.sidecar, instance.application):
            unit.stop()
            unit.host.units.remove(unit)

    def insist(self, command: str) -> Process:
        """Repeats a command until it succeeds, as an operator does while a new cluster forms."""
        ends = KERNEL.now + 60
        while (done := self.servers[0].host.run(command)).exit_code:
            self.world.check(KERNEL.now < ends, "healing", f"`{command}` keeps failing")
            sleep(1)
        return done


class NotPossible(Exception):
    """The step that was drawn does not fit the mesh as it is, and is left out."""
