"""Today's command line decides by codes, at a follower and beside the previous release."""

import json
from contextlib import contextmanager

from tests.e2e.peering.small_cluster import WITHIN_S, SmallCluster
from tests.support.processes import free_port
from tests.support.real_processes.agents import make_agent
from tests.support.real_processes.released import released_weft
from tests.support.real_processes.servers import running_servers
from tests.support.waiting import eventually
from weft.kernel import codes
from weft.kernel.codes import Code, Coded
from weft_cli.program import run


def test_follower_passes_on_the_leaders_code(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        cluster.leader()
        status, headers, _ = cluster.followers()[0].call("GET", "/v1/peering/west")
        assert (status, codes.from_headers(headers)) == (404, Coded(Code.NOT_FOUND))


@contextmanager
def agent_with_a_check(cluster, weft=None):
    agent = make_agent(cluster, "vm1")
    agent.weft = weft or agent.weft
    agent.start()
    try:
        agent.ok("PUT", "/v1/agent/check/register", {"Name": "app", "TTL": "1h"})
        yield agent
    finally:
        agent.kill()


def report(agent, server, output):
    """Fails the check with `output`, and returns its code at the server."""

    def synced():
        return [row for row in server.ok("GET", "/v1/health/node/vm1") if row["Output"] == output]

    agent.ok("PUT", "/v1/agent/check/pass/app")
    agent.ok("PUT", "/v1/agent/check/update/app", {"Status": "critical", "Output": output})
    eventually(synced, "the server has the output")
    return synced()[0].get("Code")


def test_checks_code_reaches_the_server_and_survives_a_rollback_of_its_agent(tmp_path):
    with running_servers(tmp_path, 1) as cluster:
        server = cluster.leader()
        with agent_with_a_check(cluster) as agent:
            assert report(agent, server, "it broke while the agent was away") == "other"
            files = agent.data.glob
            eventually(
                lambda: any("it broke" in file.read_text() for file in files("services/*.json")), "saved"
            )
        with agent_with_a_check(cluster, released_weft(tmp_path)) as agent:
            assert report(agent, server, "it broke again while the agent was away") == "other"


def test_drain_reads_the_progress_of_a_server_and_sidecar_of_the_previous_release(tmp_path, capsys):
    site = SmallCluster(tmp_path, "east", "west")
    weft = released_weft(tmp_path)
    ready = tmp_path / "ready"
    with site.processes:
        dev = f"dev --http-port={site.http} --grpc-port={site.grpc} --dns-port=-1 --ready-file={ready}"
        site.processes.start("dev", [*weft, *dev.split()])
        eventually(ready.exists, "the server starts", WITHIN_S)
        proxy = {"SidecarService": {"Port": free_port()}}
        credential = site.api.register({"Name": "shop", "Port": site.app, "Connect": proxy})
        (file := tmp_path / "credential").touch(0o600)
        file.write_text(json.dumps(credential))
        site.processes.start("sidecar", [*weft, "sidecar", f"--credential={file}"])
        assert run(["drain", "shop", "--keep", "--format=json", f"--http-addr={site.api.http}"]) == 0
        assert json.loads(capsys.readouterr().out)["Open"] == 0
