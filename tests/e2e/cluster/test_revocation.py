"""Deletions and denials hold on real servers: paused, cut off, restarted, and with old sidecars."""

import http.client
import json
import signal
from contextlib import closing

import pytest

from tests.e2e.cluster.upgrading import Sidecar, upgrade
from tests.support.forking import WEFT
from tests.support.processes import Processes, free_port
from tests.support.real_processes.agents import joining_agent, when_known
from tests.support.real_processes.dev_mesh import HOST
from tests.support.real_processes.released import SECOND_RELEASE, released_weft
from tests.support.real_processes.servers import TOKEN, running_servers
from tests.support.waiting import eventually
from weft.api_client.client import ApiClient
from weft_cli.client.rows import instance_and_sidecar_ids
from weft_cli.program import run

ADMIN = {"Policies": [{"Name": "global-management"}]}


def known_token(leader, follower):
    made = leader.ok("PUT", "/v1/acl/token", ADMIN)
    assert follower.call("GET", "/v1/acl/tokens", token=made["SecretID"])[0] == 200
    return made["AccessorID"], made["SecretID"]


def test_paused_partitioned_or_restarted_follower_rejects_deleted_token(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        leader, (slow, other) = cluster.leader(), cluster.followers()
        accessor, secret = known_token(leader, slow)
        slow.signal(signal.SIGSTOP)
        for number in range(40):
            leader.ok("PUT", f"/v1/kv/fill{number}", b"x" * 200_000)
        leader.ok("DELETE", f"/v1/acl/token/{accessor}")
        with closing(http.client.HTTPConnection(slow.told["http"], timeout=30)) as waiting:
            waiting.request("PUT", "/v1/acl/token", json.dumps(ADMIN), {"X-Consul-Token": secret})
            slow.signal(signal.SIGCONT)
            assert waiting.getresponse().status == 403

        leader = cluster.leader()
        slow, other = cluster.followers()
        accessor, secret = known_token(leader, slow)
        slow.stop()
        leader.ok("DELETE", f"/v1/acl/token/{accessor}")
        last_accessor, last_secret = known_token(leader, other)
        leader.ok("DELETE", f"/v1/acl/token/{last_accessor}")
        assert other.call("GET", "/v1/acl/tokens", token=last_secret)[0] == 403
        other.stop()
        leader.kill()

        slow.start()  # it has missed the deletion
        for method, path in (
            ("GET", "acl/tokens"),
            ("GET", "snapshot?stale"),
            ("PUT", "agent/token/default"),
        ):
            status, _, said = slow.call(method, f"/v1/{path}", {"Token": secret}, token=secret)
            assert (status, said[:17]) == (500, b"No cluster leader"), path
        status, _, said = slow.call("GET", "/v1/acl/tokens?stale", token=secret)
        assert (status, {it["SecretID"] for it in json.loads(said)}) == (200, {"<hidden>"})
        assert slow.call("GET", "/v1/snapshot?stale")[0] == 200
        slow.stop()

        other.start()  # the deletion was its last write
        assert last_accessor not in [it["AccessorID"] for it in other.ok("GET", "/v1/acl/tokens?stale")]


def test_token_revocation_covers_credential_minted_via_agent(tmp_path):
    with running_servers(tmp_path, 1) as cluster:
        server, agent = cluster.servers[0], joining_agent(cluster, "vm-1")
        agent.start()
        try:
            when_known(cluster, agent.name)
            team = server.ok("PUT", "/v1/acl/token", {"ServiceIdentities": [{"ServiceName": "web"}]})
            register = ("PUT", "/v1/agent/service/register?credential", {"Name": "web"}, team["SecretID"])
            assert agent.call(*register)[0] == 200
            _, headers, _ = agent.call("DELETE", f"/v1/acl/token/{team['AccessorID']}?credentials=revoke")
            assert headers["X-Weft-Credential-Holders"] == "dc1/vm-1/web"
            assert agent.call(*register)[0] == 403
        finally:
            agent.kill()


def test_agent_with_one_seed_resolves_tokens_at_other_servers(tmp_path):
    with running_servers(tmp_path, 3) as cluster:
        first, second, _ = cluster.servers
        agent = joining_agent(cluster, "vm-1")
        agent.flags = agent.flags[:2] + agent.flags[6:]
        agent.start()
        try:
            when_known(cluster, agent.name)
            accessor, secret = known_token(second, agent)
            assert agent.call("PUT", "/v1/agent/maintenance?enable=false", token=secret)[0] == 200
            first.stop()
            second.ok("DELETE", f"/v1/acl/token/{accessor}")
            assert agent.call("PUT", "/v1/agent/maintenance?enable=true", token=secret)[0] == 403
            assert agent.ok("PUT", "/v1/kv/a", b"b") is True
            assert accessor in agent.said()
        finally:
            agent.kill()


@pytest.fixture
def two_teams(tmp_path):
    """A cluster of one server, its agent, and the tokens of web and of orders."""
    with running_servers(tmp_path, 1) as cluster:
        server, agent = cluster.servers[0], joining_agent(cluster, "vm-1")
        agent.start()
        try:
            wishes = ({"ServiceIdentities": [{"ServiceName": it}]} for it in ("web", "orders"))
            web, orders = (server.ok("PUT", "/v1/acl/token", it)["SecretID"] for it in wishes)
            yield cluster, agent, web, orders
        finally:
            agent.kill()


def test_team_cannot_register_under_sidecar_id_of_other_team(two_teams):
    cluster, agent, web, orders = two_teams
    server = cluster.servers[0]
    register, taken = "/v1/agent/service/register", "orders-sidecar-proxy"
    assert agent.call("PUT", register, {"ID": taken, "Name": "web"}, web)[0] == 200
    assert agent.call("PUT", f"/v1/agent/service/deregister/{taken}", token=web)[0] == 200
    assert web not in (agent.data / "tokens.json").read_text()
    proxy = {"DestinationServiceName": "web", "DestinationServiceID": "orders"}
    claim = {"Name": "web-sidecar-proxy", "Kind": "connect-proxy", "Port": 1, "Proxy": proxy}
    assert agent.call("PUT", register, claim, web)[0] == 200
    assert (
        agent.call("PUT", register, {"Name": "orders", "Connect": {"SidecarService": {}}}, orders)[0] == 200
    )
    eventually(lambda: server.knows(taken), "the sidecar reaches the catalog")
    assert instance_and_sidecar_ids(ApiClient(agent.told["http"], orders), "orders") == ["orders", taken]


@pytest.mark.parametrize(
    ("named", "gone"),
    [
        ({"ID": "app"}, "service/deregister/app"),
        ({"Check": {"CheckID": "c", "TTL": "1h"}}, "check/deregister/c"),
    ],
)
def test_service_id_can_change_owner_during_server_outage(two_teams, named, gone):
    cluster, agent, web, orders = two_teams
    server = cluster.servers[0]
    register = "/v1/agent/service/register"
    assert agent.call("PUT", register, {"Name": "web", **named}, web)[0] == 200
    # The agent learns the second token while it can ask the server.
    assert agent.call("GET", "/v1/agent/services", token=orders)[0] == 200
    eventually(lambda: server.knows("web"), "web reaches the catalog")
    server.kill()
    assert agent.call("PUT", f"/v1/agent/{gone}", token=web)[0] == 200
    assert agent.call("PUT", register, {"Name": "orders", **named}, orders)[0] == 200
    server.start()
    cluster.when_ready()
    eventually(lambda: server.knows("orders"), "orders reaches the catalog")
    assert server.knows("web") == ("Check" in named)


def test_sidecar_receives_deny_despite_invalid_route_that_an_old_release_stored(tmp_path):
    old = released_weft(tmp_path, SECOND_RELEASE)
    with running_servers(tmp_path, 1, old) as cluster, Processes(tmp_path) as processes:
        server = cluster.servers[0]
        orders = Sidecar(processes, tmp_path, "orders", free_port(), {"stock": free_port()})
        web = Sidecar(processes, tmp_path, "web", free_port(), {"orders": free_port()})
        for instance in (orders, web):
            processes.start_python(
                f"{instance.service}-app",
                "tests.support.real_processes.matrix_app",
                f"--listen={HOST}:{instance.app_port}",
                "--name=a",
            )
            instance.register(server)

        def intend(action):
            server.ok("PUT", "/v1/connect/intentions/exact?source=web&destination=orders", {"Action": action})

        def is_denied():
            with closing(http.client.HTTPConnection(HOST, web.upstreams["orders"], timeout=10)) as line:
                line.request("GET", "/")
                return line.getresponse().status == 403

        intend("allow")
        server.ok("PUT", "/v1/config", {"Kind": "service-defaults", "Name": "stock", "Protocol": "grpc"})
        bad = {
            "Match": {"HTTP": {"PathPrefix": "/a"}},
            "Destination": {"RequestHeaders": {"Set": {"a": "Zürich"}}},
        }
        server.ok("PUT", "/v1/config", {"Kind": "service-router", "Name": "stock", "Routes": [bad]})
        upgrade(server)
        cluster.when_ready()
        for instance in (orders, web):
            instance.start(WEFT)
        eventually(lambda: not is_denied(), "the allow")
        intend("deny")
        eventually(is_denied, "the deny")
        intend("allow")
        eventually(lambda: not is_denied(), "the second allow")
        (row,) = server.ok("GET", "/v1/mesh/proxies?state=refused")["Proxies"]
        assert (row["Service"], "stock" in row["Refused"], "Zürich" in row["Refused"]) == (
            "orders",
            True,
            False,
        )


def test_revocation_at_a_follower_ends_a_session_and_names_a_made_token(tmp_path, capsys):
    with running_servers(tmp_path, 3) as cluster:
        leader, (follower, other) = cluster.leader(), cluster.followers()
        accessor, secret = known_token(leader, follower)
        session = json.loads(other.call("PUT", "/v1/session/create", {"Checks": []}, token=secret)[2])["ID"]
        made = json.loads(other.call("PUT", "/v1/acl/token", {}, token=secret)[2])["AccessorID"]
        words = f"acl token delete --everything {accessor} --http-addr {follower.told['http']}"
        capsys.readouterr()
        assert run([*words.split(), "--format=json", f"--token={TOKEN}"]) == 1
        shown = json.loads(capsys.readouterr().out)
        assert shown["Clusters"][0]["Sessions"] == [session]
        assert made in next(it["Text"] for it in shown["Survivors"] if it["Kind"] == "made")
        assert not leader.ok("GET", "/v1/session/list")
