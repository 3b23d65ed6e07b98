"""A real Consul and a Weft on loopback. Both deny by default, and their datacenter is not dc1."""

import http.client
import json
import re
import subprocess
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.processes import Processes, free_port
from tests.support.protocols.text_encodings import saved
from tests.support.waiting import eventually

ROOT = "11111111-2222-3333-4444-555555555555"
DATACENTER = "east"
NODE = "n1"  # the one that is asked
TIMEOUT_S = 30


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]  # by lower-case name
    body: Any  # decoded where it is JSON


@dataclass
class Side:
    """One product. `@name@` in a request stands for what this product once answered, such as an id."""

    port: int = field(default_factory=free_port)
    dns_port: int = field(default_factory=free_port)
    kept: dict[str, object] = field(default_factory=dict)

    def fill(self, text: str) -> str:
        return re.sub(r"@(\w+)@", lambda found: str(self.kept.get(found[1], found[1])), text)

    def ask(self, method, path, body=None, *, headers=None, token=ROOT) -> Answer:
        if body is not None and not isinstance(body, str | bytes):
            body = json.dumps(body)
        sent = {name: self.fill(value) for name, value in (headers or {}).items()}
        sent |= {"X-Consul-Token": self.fill(token)} if token else {}
        target = self.fill(path if path.startswith("/") else f"/v1/{path}")
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)) as link:
            link.request(method, target, self.fill(body).encode() if isinstance(body, str) else body, sent)
            response = link.getresponse()
            raw = response.read()
        try:
            value = json.loads(raw)
        except ValueError:
            value = raw.decode("latin1").strip()
        return Answer(response.status, {name.lower(): it for name, it in response.getheaders()}, value)

    def wait_for(self, node: str) -> None:
        def is_ready() -> bool:
            with suppress(OSError):
                checks, roots = self.ask("GET", f"health/node/{node}"), self.ask("GET", "connect/ca/roots")
                return checks.status == roots.status == 200 and checks.body and roots.body["Roots"]
            return False

        eventually(is_ready, f"{node} is ready on port {self.port}")


def start(processes: Processes, folder: Path, consul: str, *, through_agent: bool) -> tuple[Side, Side]:
    """Consul and Weft as the node NODE: a server of each, or an agent before a server."""
    server_name, gossip_port = "s1" if through_agent else NODE, free_port()
    token_file = saved(folder / "token", ROOT)

    def start_consul(name: str, *flags: str, **settings: object) -> Side:
        side = Side()
        ports = {"http": side.port, "dns": side.dns_port, "server": free_port(), "serf_wan": -1, "grpc": -1}
        config = {
            "node_name": name,
            "datacenter": DATACENTER,
            "primary_datacenter": DATACENTER,
            "bind_addr": "127.0.0.1",
            "disable_update_check": True,
            "check_update_interval": "0s",  # or a new output reaches the catalog after minutes
            "connect": {"enabled": True},
            "ports": ports | {"serf_lan": gossip_port if name == server_name else free_port()},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT, "agent": ROOT}},
        }
        file = saved(folder / f"consul-{name}.json", json.dumps(config | settings))
        processes.start(f"consul-{name}", [consul, "agent", f"-config-file={file}", *flags])
        return side

    def start_weft(command: str, name: str, *flags: str) -> Side:
        side = Side()
        ports = f"--http-port={side.port}", f"--dns-port={side.dns_port}", f"--xds-port={free_port()}"
        names = f"--node-name={name}", f"--datacenter={DATACENTER}"
        processes.start_weft(f"weft-{name}", command, *names, *ports, *flags)
        return side

    guarded = "--acl", "--acl-default-policy=deny", f"--management-token-file={token_file}"
    theirs = start_consul(server_name, "-dev", "-log-level=warn")
    ours = start_weft("dev", server_name, f"--grpc-port={free_port()}", "--agent-port=0", *guarded)
    for side in (theirs, ours):
        side.wait_for(server_name)
    if not through_agent:
        return theirs, ours

    theirs = start_consul(NODE, retry_join=[f"127.0.0.1:{gossip_port}"], data_dir=str(folder / "consul"))
    join_file = saved(folder / "join", ours.ask("PUT", "join-token", {"Node": NODE}).body["Token"])
    joining = f"--server=http://127.0.0.1:{ours.port}", f"--join-token-file={join_file}"
    ours = start_weft("agent", NODE, f"--data-dir={folder / 'weft'}", *joining)
    for side in (theirs, ours):
        side.wait_for(NODE)
    return theirs, ours


def run_consul(side: Side, consul: str, words: list[str]) -> subprocess.CompletedProcess[str]:
    """One command of the real program, at this side."""
    environment = {
        "CONSUL_HTTP_ADDR": f"127.0.0.1:{side.port}",
        "CONSUL_HTTP_TOKEN": ROOT,
        "CHECKPOINT_DISABLE": "1",
    }
    command = [consul, *map(side.fill, words)]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
