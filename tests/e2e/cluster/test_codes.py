"""Today's command line decides by codes, at a follower and beside released servers and sidecars."""

import json
from contextlib import contextmanager

import pytest

from tests.e2e.peering.small_cluster import WITHIN_S, SmallCluster
from tests.support.processes import free_port
from tests.support.real_processes.agents import make_agent
from tests.support.real_processes.released import EACH_RELEASE, FIFTH_RELEASE, FOURTH_RELEASE, released_weft
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.waiting import eventually
from weft.kernel import codes
from weft.kernel.codes import Code, Coded
from weft_cli.client.api import ApiClient, ApiError
from weft_cli.program import run


def test_follower_passes_on_the_leaders_code(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        cluster.leader()
        status, headers, _ = cluster.followers()[0].call("GET", "/v1/peering/west")
        assert (status, codes.from_headers(headers)) == (404, Coded(Code.NOT_FOUND))


def test_errors_of_a_released_server_get_their_codes(tmp_path):
    def code_of(line, token=TOKEN, body=None):
        api = ApiClient(server.told["http"], token)
        with pytest.raises(ApiError) as refused:
            api.call(*line.split(), body=body)
        assert codes.HEADER not in api.response_headers
        return refused.value.coded

    with running_servers(tmp_path, 1, released_weft(tmp_path, FOURTH_RELEASE)) as cluster:
        server = cluster.leader()
        assert code_of("GET /v1/no-such-path") == Coded(Code.UNKNOWN_ENDPOINT)
        assert code_of("GET /v1/config/no-such-kind") == Coded(Code.UNKNOWN_KIND)
        assert code_of("GET /v1/config/rate-limit") == Coded(Code.UNKNOWN_KIND)
        assert code_of("GET /v1/peering/west") == Coded(Code.NOT_FOUND)
        assert code_of("POST /v1/peering/token", body={"PeerName": "West!"}) == Coded(Code.INVALID_PEER_NAME)
        assert code_of("POST /v1/acl/logout", "no-such-token") == Coded(Code.TOKEN_UNKNOWN)
        assert code_of("PUT /v1/kv/a", "") == Coded(Code.PERMISSION_DENIED, {"name": "a"})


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
        with agent_with_a_check(cluster, released_weft(tmp_path, FIFTH_RELEASE)) as agent:
            assert report(agent, server, "TTL expired while the agent was away") == "agent_away"


@pytest.mark.parametrize("commit", EACH_RELEASE)
def test_released_server_takes_a_check_that_has_a_code(tmp_path, commit):
    with (
        running_servers(tmp_path, 1, released_weft(tmp_path, commit)) as cluster,
        agent_with_a_check(cluster) as agent,
    ):
        assert report(agent, cluster.leader(), "TTL expired while the agent was away") in (None, "agent_away")


@pytest.mark.parametrize("commit", EACH_RELEASE)
def test_drain_reads_the_progress_of_a_released_server_and_sidecar(tmp_path, capsys, commit):
    site, weft, ready = (
        SmallCluster(tmp_path, "east", "west"),
        released_weft(tmp_path, commit),
        tmp_path / "ready",
    )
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
