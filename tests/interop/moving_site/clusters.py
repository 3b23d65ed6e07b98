"""A cluster with default settings and one server, and the commands that its operator types."""

import json
import shlex

from tests.interop.moving_site.load import get
from tests.support.identity.team_token import team_token
from tests.support.manual import guides
from tests.support.waiting import eventually

KEYS = "/var/lib/weft/keys"
API_PORT = 8500
GUIDE = "from-discovery"


class Cluster:
    """`token` is the one that programs have used with Consul. Each of `vms` has an agent that serves DNS."""

    def __init__(self, server, vms=()):
        self.server = server
        for host in (server, *vms):
            host.write("/etc/resolv.conf", "nameserver 127.0.0.1\n", 0o644)
            host.write("/etc/hosts", f"127.0.0.1 localhost\n{host.address} {host.name}\n", 0o644)
        server.start(f"weft server --data-dir /var/lib/weft --bind {server.address} --init")
        join_token = eventually(lambda: server.run(f"cat {KEYS}/agents.join || true"), "the cluster stands")
        self.token = team_token(self.weft)
        self._management_token = server.run(f"cat {KEYS}/management.token").strip()
        for host in vms:
            host.write("/root/team.token", self.token)
            host.write("/root/agents.join", join_token)
            host.start(
                f"weft agent --data-dir agent --server {server.address} --join-token-file agents.join "
                "--dns-port 53 --dns-token-file team.token"
            )
        eventually(lambda: len(self.read("/v1/catalog/nodes")) == 1 + len(vms), "the agents have joined")

    def weft(self, words, *, check=True):
        return self.server.run(f"WEFT_HTTP_TOKEN_FILE={KEYS}/management.token weft {words}", check=check)

    def read(self, path):
        status, body = get(self.server, API_PORT, path, {"X-Consul-Token": self._management_token})
        assert status == 200, body
        return json.loads(body)

    def write(self, **entry):
        self.server.write("/root/entry.json", json.dumps(entry))
        self.weft("config write entry.json")

    def change_catalog(self):
        """grpc-spring looks services up at each registration, but not when an instance begins to pass."""
        self.weft("services register --name other --port 1")
        self.weft("services deregister other")

    def save(self, name, service="orders"):
        """Saves a file of the guide, for another service than its example's."""
        text = guides.file(GUIDE, name).replace("orders", service)
        self.server.write(f"/root/{name.replace('orders', service)}", text)

    def follow(self, beginning, service="orders", more="", *, check=True):
        """Types the guide's command that begins so. The watch is left out, because it takes minutes."""
        words = shlex.join(guides.command(GUIDE, beginning)).partition(" --watch")[0]
        return self.weft(f"{words.replace('orders', service)} {more}", check=check)

    def give_token(self, service, hosts):
        created = self.follow("acl token create --service-identity", service, "--format json")
        for host in hosts:
            host.write(f"/root/{service}.token", json.loads(created)["SecretID"])
