"""The command line of the previous release works with today's servers, and today's with its servers."""

import json
import os
import subprocess

import pytest

from tests.support.forking import WEFT
from tests.support.processes import free_port
from tests.support.real_processes.released import released_weft
from tests.support.real_processes.sample_cluster_data import store
from tests.support.real_processes.servers import running_servers

TIMEOUT_S = 60
# Each line, and what its output must contain.
COMMANDS = {
    "apply entries --owner ci": "orders",
    "plan entries --owner ci": "No change",
    "intention create web orders": "orders",
    "explain web orders": "allow",
    "members": "s1",
    "catalog services": "shop",
    "acl token create --service-identity web": "web",
    "backup hourly": "verified",
    "snapshot restore hourly/backup.snap": "Restored",
    "config read --kind service-defaults --name orders": "MaxInboundRequests",
}


def fill(server, folder):
    store(server)
    for name, called in ("orders", []), ("web", [{"DestinationName": "orders", "LocalBindPort": 1}]):
        sidecar = {"SidecarService": {"Port": free_port(), "Proxy": {"Upstreams": called}}}
        server.ok("PUT", "/v1/agent/service/register", {"Name": name, "Port": 9, "Connect": sidecar})
    entry = {"Kind": "service-defaults", "Name": "orders", "Protocol": "http", "MaxInboundRequests": 8}
    (folder / "entries").mkdir()
    (folder / "entries/orders.json").write_text(json.dumps(entry))


def output_of(line, command_line, server):
    access = {"WEFT_HTTP_ADDR": server.told["http"], "WEFT_HTTP_TOKEN_FILE": str(server.folder / "token")}
    done = subprocess.run(
        [*command_line, *line.split()],
        cwd=server.folder,
        env=os.environ | access,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT_S,
    )
    assert done.returncode == 0, f"$ weft {line}\n{done.stdout}"
    return done.stdout


@pytest.mark.invariant("versions")
@pytest.mark.parametrize("older", ["command line", "server"])
def test_everyday_commands_work_across_one_release(tmp_path, older):
    previous = released_weft(tmp_path)
    command_line, servers = (previous, WEFT) if older == "command line" else (WEFT, previous)
    with running_servers(tmp_path, 1, servers) as cluster:
        server = cluster.leader()
        assert "leader" in output_of("status", command_line, server)
        fill(server, tmp_path)
        for line, expected in COMMANDS.items():
            assert expected in output_of(line, command_line, server)
