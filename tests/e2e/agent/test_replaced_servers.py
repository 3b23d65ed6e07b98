"""Whoever was given only the first server still finds the cluster once that server is gone."""

import json

import pytest

from tests.support.forking import WEFT
from tests.support.processes import Child, free_port
from tests.support.real_processes.agents import make_agent
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually
from weft.kernel.files import write_private

pytestmark = pytest.mark.long


def test_agent_without_a_join_token_keeps_its_servers_across_a_restart(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        first = cluster.followers()[0]
        agent = make_agent(cluster, "a1", seeds=[first])
        saved = agent.data / "servers"
        try:
            agent.start()
            eventually(lambda: saved.exists() and len(saved.read_text().split()) > 2, "it has saved servers")
            agent.stop()
            first.kill()
            agent.start()
            eventually(lambda: agent.call("GET", "/v1/catalog/nodes")[0] == 200, "it reaches a server")
        finally:
            if agent.running:
                agent.kill()


def test_sidecar_keeps_servers_that_its_credential_lacks_across_a_restart(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        leader, first = cluster.leader(), cluster.followers()[0]
        web = {"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Port": free_port()}}}
        credential = leader.ok("PUT", "/v1/agent/service/register?credential", web)
        credential["RegistryAddresses"] = [first.told["grpc"]]
        write_private(tmp_path / "credential", json.dumps(credential).encode())
        state = tmp_path / "state"
        command = [*WEFT, "sidecar", f"--credential={tmp_path / 'credential'}", f"--state-dir={state}"]
        with Child(command, tmp_path / "before.log") as sidecar:
            eventually((state / "servers").exists, "it has saved the servers", child=sidecar)
        first.kill()
        with Child(command, tmp_path / "after.log") as sidecar:
            eventually(lambda: "configuration applied" in sidecar.said(), "it subscribes", child=sidecar)
