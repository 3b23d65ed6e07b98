"""A cluster of real processes, of any version."""

import json

from tests.e2e.peering import named_app
from tests.support.processes import Processes, free_port
from tests.support.real_processes.dev import Dev
from tests.support.waiting import eventually

WITHIN_S = 60


class SmallCluster:
    """A server, a mesh gateway, and a service that calls its namesake in the peer."""

    def __init__(self, folder, name, peer):
        self.name, self.peer, self.folder = name, peer, folder / name
        self.folder.mkdir()
        self.processes = Processes(self.folder)
        self.http, self.grpc, self.inside, self.outside, self.app, self.upstream = (
            free_port() for _ in range(6)
        )
        self.api = Dev(f"127.0.0.1:{self.http}", "", "", "", None)

    def start(self, weft):
        self.processes.stop()
        (ready := self.folder / "ready").unlink(missing_ok=True)

        def run(line):
            self.processes.start(line.split()[0], [*weft, *line.split()])

        ports = f"--http-port={self.http} --grpc-port={self.grpc} --dns-port=-1"
        run(f"dev {ports} --data-dir={self.folder / 'data'} --ready-file={ready}")
        eventually(ready.exists, f"{self.name} starts", WITHIN_S)
        self.processes.start_python("app", named_app.__name__, str(self.app), self.name)
        common = f"--http-addr={self.api.http} --drain-timeout=0"
        run(f"gateway mesh --port={self.inside} --wan-address=127.0.0.1:{self.outside} {common}")
        calls = f"--upstream=shop@{self.peer}={self.upstream} --sidecar-port={free_port()}"
        run(f"sidecar --service=shop --port={self.app} {calls} {common}")

    def export(self, *names):
        services = [{"Name": it, "Consumers": [{"Peer": self.peer}]} for it in names]
        self.api.ok("PUT", "/v1/config", {"Kind": "exported-services", "Services": services})

    def peering(self):
        return json.loads(self.api.call("GET", f"/v1/peering/{self.peer}")[1])
